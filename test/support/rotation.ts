import { sampleFor } from '../../scripts/ci-plan.mjs';

/** All of `variants`, except in CI. That sets `ROTATION` to its commit, which chooses `count` of them. */
export function inRotation<T>(variants: readonly T[], count = 1): T[] {
  const commit = process.env['ROTATION'];
  if (!commit) return [...variants];
  const chosen = sampleFor(commit, Object.keys(variants), count);
  return variants.filter((_, index) => chosen.includes(String(index)));
}

import { sampleFor } from '../../scripts/ci-plan.mjs';

/**
 * All of `variants`, except in CI. That sets `ROTATION` to its commit, which chooses `count` of them.
 *
 * @param name lists with different names are sampled independently
 */
export function inRotation<T>(variants: readonly T[], count = 1, name = ''): T[] {
  const commit = process.env['ROTATION'];
  if (!commit) return [...variants];
  const chosen = sampleFor(commit + name, Object.keys(variants), count);
  return variants.filter((_, index) => chosen.includes(String(index)));
}

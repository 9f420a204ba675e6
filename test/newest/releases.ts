import { describeWithVersions, OTHER_VERSIONS } from '../support/other-versions.js';

export { include } from '../support/other-versions.js';

/** Defines tests with the newest release of each of these packages. That is the locked one, unless a `newer` set has it. */
export function describeWithNewest(names: readonly string[], define: () => void): void {
  const sets = Object.entries(OTHER_VERSIONS.newer)
    .filter(([, versions]) => names.some((name) => name in versions))
    .map(([set]) => set);
  describeWithVersions(sets, define);
}

import { describeWithVersions, include } from '../../support/other-versions.js';
import { inRotation } from '../../support/rotation.js';

/**
 * Runs the programs of the Mongoose plugin with the driver and the Mongoose of this set. Those also use the stores, fenced
 * transactions and steps. In CI, the slower specs that depend on the driver take turns.
 */
export function describeWithDriver(set: string): void {
  const slower = inRotation([
    'steps.matrix',
    'timeouts.full',
    'fence.full',
    'recipe.full',
    'load-balancer.full',
    'dead-router.full',
    'secondary-reads.full',
  ]);
  const specs = ['plugin/fenced-by.matrix', 'plugin/compiled-models.matrix', ...slower];
  describeWithVersions([set], () => include(...specs.map((spec) => `stores/mongodb/${spec}`)));
}

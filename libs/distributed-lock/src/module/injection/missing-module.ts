// Replaces Nest's error about an unknown dependency when the cause is that `DistributedLockModule` is not registered.
// module.ts calls it.

import { LockConfigInvalidError } from '../../core/index.js';
import {
  isUnderTest,
  explainUnknownDependencies,
  LOCKS,
  NO_LOCKS,
  TEST_SETUP_ADVICE,
} from '../../nest/index.js';
import { SERVICE_TOKENS } from './service-providers.js';

/** It must run when the package is loaded, because without the module no code of ours runs during the boot. */
export function explainMissingModule(): void {
  explainUnknownDependencies(SERVICE_TOKENS, (dependent, modules, token) => {
    if (modules.values().some(({ providers }) => providers.has(LOCKS))) return undefined;
    // A unit test needs no locks until it calls a decorated method. That call then fails with the same advice.
    if (token === LOCKS && isUnderTest(modules)) return { standIn: NO_LOCKS };
    const fix = isUnderTest(modules)
      ? TEST_SETUP_ADVICE
      : 'Add DistributedLockModule.forRoot({ store }) to the imports of your root module.';
    return new LockConfigInvalidError(
      `${dependent} needs DistributedLockModule, which is not registered. ${fix}`,
    );
  });
}

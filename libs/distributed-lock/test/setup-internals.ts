// What the tests of peers, namespaces, warnings and the shutdown need of the library's internals.

export { OLDEST_PEERS, withoutPassword } from '../src/addresses/index.js';
export { logWarningsWith } from '../src/core/index.js';
export { TESTED_VERSIONS } from '../src/warnings/index.js';
export { isServerAway } from '../src/core/store/connection-errors.js';
export { WARNINGS } from '../src/warnings/catalogue.js';
export { bindLocks } from '../src/nest/methods/app-services.js';
export { LockLifecycle } from '../src/module/lifecycle.js';

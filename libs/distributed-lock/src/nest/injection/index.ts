export { explainMissingModule } from './missing-module.js';
export { SERVICE_PROVIDERS, SERVICE_TOKENS } from './service-providers.js';
export { serveTestingModules } from './testing-modules.js';

export type { LockDashboardOptions } from './options.js';
export { LockDashboardModule } from './page.module.js';

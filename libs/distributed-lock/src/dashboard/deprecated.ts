// The deprecated entry point `nestjs-distributed-lock/page`. It exports the dashboard under its released names.

/** @deprecated Import `LockDashboardModule` from `nestjs-distributed-lock/dashboard`. */
export { LockDashboardModule as LockPageModule } from './index.js';
/** @deprecated Import `LockDashboardOptions` from `nestjs-distributed-lock/dashboard`. */
export type { LockDashboardOptions as LockPageOptions } from './index.js';

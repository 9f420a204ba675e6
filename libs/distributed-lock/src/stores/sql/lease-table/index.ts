export { LeasePurge } from './lease-purge.js';
export { LeaseRenewals, type RenewalResponses, requireAllResponses } from './lease-renewals.js';
export { busyFor, grantName, type LeaseStatements, rowsOf, type Session } from './lease-statements.js';
export { PROCESS_TABLE, ProcessTable } from './process-table.js';
export {
  DEFAULT_LEASE_TABLE,
  LEASE_TABLE_RULES,
  leaseStatements,
  openLeaseTable,
  restoreLeaseTables,
  leaseTableSql,
  leaseTableStore,
  LeaseTableStore,
} from './sql-store.js';

import type { DataSource, EntityMetadata } from 'typeorm';
import { type TenantKeys } from '../../../sql/fence/index.js';
import type { Dialect } from '../../../sql/index.js';
import type { FencedEntity, FencedJunction } from '../../fence/index.js';
import type { DataSourceFence } from '../fence/data-source-fence.js';
import type { GuardExpressions } from '../hooks/guard-expression.js';
import type { GuardPolicy } from '../policy/guard-policy.js';
import type { Violations } from '../policy/violations.js';
import type { WriteTokens } from '../policy/write-tokens.js';
import type { ReadTracker } from '../reads/read-tracker.js';
import type { Transactions } from '../transactions/transactions.js';

/** What the guards of one DataSource have in common. Most of it answers one question. */
export interface GuardDependencies {
  readonly dataSource: DataSource;
  readonly dialect: Dialect;
  readonly entities: readonly FencedEntity[];
  /** Undefined for an entity that is not fenced. */
  readonly entityOf: (metadata: EntityMetadata) => FencedEntity | undefined;
  /** The tables behind many-to-many relations of fenced entities. */
  readonly junctions: readonly FencedJunction[];
  /** Which token does this write carry? */
  readonly writeTokens: WriteTokens;
  /** What SQL checks that token? */
  readonly expressions: GuardExpressions;
  /** Which locks protect rows of this database? */
  readonly tenantKeys: TenantKeys;
  /** Which transaction does this write go into, and may it? */
  readonly transactions: Transactions;
  /** Was the row read before its lock was taken? */
  readonly readings: ReadTracker;
  /** Does the database know the newest owner? */
  readonly fence: DataSourceFence;
  /** Is a violation rejected or only reported? */
  readonly policy: GuardPolicy;
  /** What does the error say? */
  readonly refusals: Violations;
}

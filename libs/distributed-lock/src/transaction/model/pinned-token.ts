// The owners that a fence compares, on every database.

import type { Lease } from '../../core/index.js';

/** The newest owner of a key, as the fence stores it. */
export interface FenceRow {
  /** The lock store that issued the token. Tokens of two stores cannot be compared. */
  readonly storeId: string;
  readonly token: number;
  /** Empty for a received token, whose owner is unknown. */
  readonly ownerId: string;
}

/**
 * The key and fencing token that a transaction checks against the fence row. They come from a held lease, or from
 * another owner that has passed its token to this call. A passed token has no owner id.
 */
export type PinnedToken = Pick<Lease, 'key' | 'qualifiedKey' | 'token'> &
  Partial<Pick<Lease, 'store' | 'ownerId'>>;

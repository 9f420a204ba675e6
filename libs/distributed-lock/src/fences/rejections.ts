// Why a fence rejects an owner or a received token. The fences of the SQL databases and of MongoDB share these rules.

import {
  FencedOutError,
  type Lease,
  LockConfigInvalidError,
  StaleTokenError,
  type TokenCheck,
  TokenInvalidError,
} from '../core/index.js';
import type { FenceRow, PinnedToken } from '../transaction/index.js';

/**
 * Clocks of servers may differ by a minute. A token from further ahead would lock out all owners until the clock
 * reaches it.
 */
const FURTHEST_AHEAD_MICROS = 60_000_000;

/**
 * Ends the rejection of a token that is used without its lease. Once its fence row is gone, nothing shows whether it has
 * had a successor.
 */
export const PURGED_FENCE_HINT =
  ' If the token is over 12 hours old, there may be no newer owner: old fences are purged, and their tokens are rejected. ' +
  'Acquire the lock again.';

/** The error for an owner that could not raise the fence, which has `row` instead. */
export function ownerRejection(
  { key, store, storeId, token }: Lease,
  row: FenceRow | null,
): FencedOutError | LockConfigInvalidError {
  if (row && row.storeId !== storeId)
    return new LockConfigInvalidError(
      `Lock "${key}" is of the store "${storeId}", and the database knows this key from the store "${row.storeId}". Tokens of two stores ` +
        'do not compare, so stale writes could not be rejected. The work did not start. If you have moved to another store, follow ' +
        'node_modules/nestjs-distributed-lock/docs/production/moving.md#move-to-another-store. If not, give all processes the same store.',
      { key, store },
    );
  const newest = row ? ` (token ${row.token})` : '';
  return new FencedOutError(
    `Lock "${key}" was force-released or has a newer owner${newest}, and this owner has token ${token}. Nothing was written under it to this database.`,
    { key, store },
  );
}

export function voidTransaction(owner: Omit<PinnedToken, 'qualifiedKey'>): FencedOutError {
  const hint = owner.ownerId === undefined ? PURGED_FENCE_HINT : '';
  return new FencedOutError(
    `A transaction under "${owner.key}" (token ${owner.token}) is void: a newer owner has the lock, or it was force-released. It will not commit. ` +
      `Stop here and read the data again.${hint}`,
    { key: owner.key, store: owner.store },
  );
}

/** False when the token is newer than the fence, or there is no row. @throws {StaleTokenError | FencedOutError} it is older, or of another store */
export function isNewestToken(row: FenceRow | null, token: TokenCheck): boolean {
  if (!row) return false;
  if (row.storeId !== token.storeId) throw otherStoreError(token, row);
  if (row.token > token.token) throw staleTokenError(token, row);
  return row.token === token.token;
}

/**
 * Many stores use the time in microseconds as their token, so a token from the future is invalid. The tokens of other
 * stores are far lower.
 */
export function requireFromThePast({ key, store, token }: TokenCheck, databaseMicros: number): void {
  if (token <= databaseMicros + FURTHEST_AHEAD_MICROS) return;
  throw new TokenInvalidError(
    `Token ${token}, received for "${key}", is more than ${FURTHEST_AHEAD_MICROS / 60_000_000} minute ahead of the ` +
      "database's clock, so no store has issued it. It was rejected, and the work did not start. Find out who sent it.",
    { key, store },
  );
}

export function staleTokenError({ key, store, token }: TokenCheck, row?: FenceRow): StaleTokenError {
  const hint = row ? '' : PURGED_FENCE_HINT;
  return new StaleTokenError(
    `Token ${token} of "${key}" is stale, because another owner has acquired the lock since. The work did not start. Stop the work that ` +
      `sent it, and read the data again.${hint}`,
    { key, store, outcome: 'not-started' },
  );
}

function otherStoreError({ key, store, storeId }: TokenCheck, row: FenceRow): FencedOutError {
  return new FencedOutError(
    `The token that came for "${key}" is said to be from "${storeId}", and the newest one of this key is from "${row.storeId}". ` +
      'Tokens of two stores cannot be compared. The work did not start. Name the store that the token is from, ' +
      'e.g. @AcceptFencingToken(key, { store }).',
    { key, store, outcome: 'not-started' },
  );
}

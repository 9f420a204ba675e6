// Reads the option `expectedLockToken` of `save()` and its siblings, and makes sure that it is never ignored.
// entity-managers.ts calls it.

import type { EntityMetadata, EntityTarget } from 'typeorm';

import {
  FencedOutError,
  isOldRead,
  LockConfigInvalidError,
  receivedTokens,
  StaleTokenError,
  TokenInvalidError,
  tryParseToken,
} from '../../../core/index.js';
import type { PersistCall } from '../calls/call-context.js';
import type { GuardDependencies } from './guard-dependencies.js';

/**
 * @throws {TokenInvalidError} the option is there, and holds no token. It usually comes from a client
 * @throws {LockConfigInvalidError} the option is outside `data`, where TypeORM does not pass it on
 */
export function expectedLockToken(options: unknown): number | undefined {
  if (typeof options !== 'object' || options === null) return undefined;
  if ('expectedLockToken' in options)
    throw new LockConfigInvalidError(
      'expectedLockToken is in the wrong place. Nothing was written. Write save(entity, { data: { expectedLockToken } }).',
    );
  const { data } = options as { readonly data?: unknown };
  if (typeof data !== 'object' || data === null || !('expectedLockToken' in data)) return undefined;
  const token = data.expectedLockToken;
  const parsed = tryParseToken(token);
  if (parsed !== null && parsed > 0) return parsed;
  throw new TokenInvalidError(
    `expectedLockToken is ${typeof token === 'string' ? `'${token}'` : String(token)}; pass the token of the hold, a ` +
      'positive safe integer or its decimal digits. Nothing was written.',
    {},
  );
}

/** @throws {LockConfigInvalidError} none of the rows is fenced, or cascades to a fenced row */
export function requireFencedRow(
  { dataSource, entityOf, junctions }: GuardDependencies,
  target: unknown,
  rows: readonly object[],
): void {
  const seen = new Set<EntityMetadata>();
  const reachesFence = (metadata: EntityMetadata): boolean => {
    if (seen.has(metadata)) return false;
    seen.add(metadata);
    if (entityOf(metadata) || metadata.childEntityMetadatas.some(reachesFence)) return true;
    return metadata.relations.some(
      (relation) =>
        writesRelated(relation, junctions.length > 0) && reachesFence(relation.inverseEntityMetadata),
    );
  };
  // TypeORM rejects a row of an unknown class itself.
  const mayBeFenced = (row: object): boolean => {
    const type = (target ?? row.constructor) as EntityTarget<object>;
    return !dataSource.hasMetadata(type) || reachesFence(dataSource.getMetadata(type));
  };
  if (rows.length === 0 || rows.some(mayBeFenced)) return;
  throw new LockConfigInvalidError(
    'expectedLockToken cannot be checked, because the entity has no @FencedBy. Nothing was written. Put @FencedBy on it, ' +
      'or pass no token. For an edit form, compare a version column.',
  );
}

function writesRelated(relation: EntityMetadata['relations'][number], hasFencedJunctions: boolean): boolean {
  const { isCascadeInsert, isCascadeUpdate, isCascadeRemove, isCascadeSoftRemove, isCascadeRecover } =
    relation;
  if (isCascadeInsert || isCascadeUpdate || isCascadeRemove || isCascadeSoftRemove || isCascadeRecover)
    return true;
  return relation.isManyToMany && hasFencedJunctions;
}

/**
 * Reports an outdated token as the sender's fault, with the status 409. That needs proof that nothing was written: the
 * call has a transaction, and the work around it writes under no received token.
 */
export function asStaleToken(error: unknown, persist: PersistCall, options: unknown): unknown {
  const isAtomic = (options as { readonly transaction?: boolean }).transaction !== false;
  if (!(error instanceof FencedOutError) || isOldRead(error) || !isAtomic || receivedTokens().length > 0)
    return error;
  if (persist.receivedWriteTokens.length === 0 && !persist.contradictsLock) return error;
  const { key, store } = error;
  return new StaleTokenError(error.message, { key, store, cause: error, outcome: 'not-started' });
}

// Finds the token that a write carries: that of the held lock on its row, or a token received from the lock's owner.
// The write guards call it, and it throws if the lock is already known to be lost.

import {
  contextLeases,
  type Fences,
  FencedOutError,
  type HandedOverToken,
  receivedToken,
  receivedTokens,
  type Lease,
  leasesOn,
  MANY_KEYS,
  matchKey,
  oncePerList,
} from '../../../core/index.js';
import type { TenantKeys } from '../../../fences/index.js';
import type { FencedEntity } from '../../fence/index.js';
import { currentPersistCall, demandsToken, isUnfenced } from '../calls/call-context.js';
import { type WriteToken, writeTokenOf } from '../expression/guard-expression.js';
import type { GuardPolicy } from './guard-policy.js';
import { assertedWith, assertWritable, neededWith } from './multi-key-writes.js';

export class WriteTokens {
  readonly #fencedTokens = oncePerList((leases: readonly Lease[]) =>
    leases.filter(this.hasFence).map(writeTokenOf),
  );

  /** @param onStale called when a write is rejected because its lock has ended */
  constructor(
    private readonly tenantKeys: TenantKeys,
    /** True when the lock has a row in the fence of this database. */
    private readonly hasFence: (lease: Lease) => boolean,
    private readonly onStale: (entity: FencedEntity, writeToken: WriteToken) => void,
    private readonly policy: GuardPolicy,
  ) {}

  /** The tokens for a write to one row. `key` is the row's lock key, or null if it is unknown. @throws as {@link forKey} and {@link forEntity} */
  forRow(entity: FencedEntity, key: string | null): readonly WriteToken[] {
    if (key === null) return this.forEntity(entity);
    const writeToken = this.forKey(entity, key);
    return writeToken ? [writeToken] : [];
  }

  /**
   * The token for a row whose lock has this key. Null if the lock is not held here, and no token was received.
   *
   * @throws {LeaseLostError | LeaseUncertainError | LockNotHeldError} the lock was released or lost, or its lease is
   * uncertain
   *
   * @throws {FencedOutError} the expected token differs from that of the lock
   */
  forKey(entity: FencedEntity, key: string): WriteToken | null {
    const expected = this.#expectedFor(entity, key);
    const leases = this.#leasesOf(entity, key);
    const live = leases.find(isNotReleased);
    if (live) return this.#agreeing(entity, this.#tokenOf(live, entity), expected);
    if (expected !== undefined) return this.#received(key, expected);
    // Any lease for this key in the async context has been released. If the entity requires a token, `#tokenOf()`
    // throws an error that names the released lock. Otherwise the write is treated as having no lock.
    const outlived = demandsToken(entity) ? leases[0] : undefined;
    return outlived ? this.#tokenOf(outlived, entity) : null;
  }

  /**
   * The tokens for a write whose rows are not known in advance, as in `update(criteria, values)`: one token for each
   * lock that may protect those rows. The database then finds the right token for each row.
   *
   * @throws {LeaseLostError | LeaseUncertainError | LockNotHeldError} all these locks were released or lost, or are
   * uncertain
   *
   * @throws {FencedOutError} a received token differs from that of the lock
   */
  forEntity(entity: FencedEntity): readonly WriteToken[] {
    const leases = this.#leasesOf(entity).filter((lease) => demandsToken(entity) || isNotReleased(lease));
    const reliable = leases.filter(this.policy.observing ? isNotReleased : reliability());
    const live = [...reliable.map((lease) => this.#carriedBy(lease)), ...this.#receivedFor(entity)];
    // A released or lost lock in this async context may belong to another call. So throw its error only if the write
    // has no usable token.
    const [outlived] = leases;
    return live.length > 0 || !outlived ? live : [this.#tokenOf(outlived, entity)];
  }

  /**
   * A faster {@link forEntity} for a call that holds many keys: it returns the tokens of only these keys. Undefined
   * unless all of them are certainly held.
   */
  forKeys(entity: FencedEntity, keys: readonly string[]): readonly WriteToken[] | undefined {
    if (contextLeases().length < MANY_KEYS || receivedTokens().length > 0) return undefined;
    const isUsable = reliability();
    const found = [...new Set(keys)].map((key) => this.#leasesOf(entity, key).filter(isUsable));
    const isComplete = found.length > 0 && found.every(({ length }) => length === 1);
    return isComplete ? found.flat().map((lease) => this.#carriedBy(lease)) : undefined;
  }

  /**
   * The tokens that a write to `entity` carries here, including those of locks that have ended. It never throws for a
   * lost lease, because it is only used for error messages and waits.
   */
  carriedTo(entity: FencedEntity): readonly WriteToken[] {
    const held = this.#leasesOf(entity).map(writeTokenOf);
    return [...held, ...(currentPersistCall()?.receivedWriteTokens ?? this.#receivedFor(entity))];
  }

  /**
   * The tokens that a write to one row would carry, for a row that may get no write. It never throws. Unlike {@link
   * forRow}, it also returns a lost lock, and it ignores a released one.
   *
   * @param expected the `expectedLockToken` of the call, if it is meant for this row
   */
  requestedFor(entity: FencedEntity, key: string | null, expected?: number): readonly WriteToken[] {
    const leases = this.#leasesOf(entity, key ?? undefined).filter(isNotReleased);
    // Without a key, a lost lock may belong to another call. As in `forEntity()`, it counts only if none is usable.
    const usable = key === null ? leases.filter(reliability()) : leases;
    const held = (usable.length > 0 ? usable : leases).map(writeTokenOf);
    if (isUnfenced() || (key !== null && held.length > 0)) return held;
    if (key !== null && expected !== undefined) return [this.#received(key, expected)];
    const given = key === null ? receivedTokensOf(entity) : [receivedToken(key) ?? []].flat();
    return [...held, ...given.map((one) => this.#received(one.key, one.token))];
  }

  /**
   * The leases in the current async context that may protect this entity's rows, and are lost or uncertain. `keys`, if
   * given, limits the search to those lock keys.
   */
  lostFor(entity: FencedEntity, keys: readonly string[] | undefined): readonly Lease[] {
    const leases = keys?.flatMap((key) => this.#leasesOf(entity, key)) ?? this.#leasesOf(entity);
    const isUsable = reliability();
    return leases.filter((lease) => isNotReleased(lease) && !isUsable(lease));
  }

  /** True when the key is locked here, but for another tenant than that of this database. */
  isOfAnotherTenant(key: string): boolean {
    return leasesOn(contextLeases(), key).some(
      (lease) => isNotReleased(lease) && !this.tenantKeys.concern(lease),
    );
  }

  #leasesOf(entity: FencedEntity, key?: string): readonly Lease[] {
    if (isUnfenced()) return [];
    return (key === undefined ? contextLeases() : leasesOn(contextLeases(), key)).filter(
      (lease) => matchKey(entity.template, lease.key) && this.tenantKeys.protect(lease),
    );
  }

  #tokenOf(lease: Lease, entity: FencedEntity): WriteToken {
    // Throw if a lease that this write needs has ended. With `mode: 'observe'` this check is skipped, because a
    // separate query before the statement reports such a lease.
    for (const needed of this.policy.observing ? [] : assertedWith(lease)) {
      try {
        assertWritable(needed);
      } catch (error) {
        this.onStale(entity, writeTokenOf(needed));
        (needed.hold.fences as Fences).noteCounted(error as Error);
        throw error;
      }
    }
    return this.#carriedBy(lease);
  }

  #carriedBy(lease: Lease): WriteToken {
    const writeToken = writeTokenOf(lease);
    if (!lease.hold.together) return writeToken;
    const needed = neededWith(lease);
    // Under a multi-key lock, a write also checks the fences of the lock's other keys. With many keys, skip filtering
    // out the row's own lease, which would copy the list for each token. The row's own fence is then checked twice.
    const others = needed.length < MANY_KEYS ? needed.filter((one) => one !== lease) : needed;
    return { ...writeToken, beside: this.#fencedTokens(others) };
  }

  #agreeing(entity: FencedEntity, held: WriteToken, expected: number | undefined): WriteToken {
    if (expected === undefined || expected === held.token) return held;
    const persist = currentPersistCall();
    if (persist) persist.contradictsLock = true;
    this.#conflict(
      entity,
      held,
      `expectedLockToken is ${expected}, but this code holds the lock "${held.key}" itself, with token ${held.token}`,
      'Omit expectedLockToken, which is for code without the lock, and load the row again under this lock.',
    );
    return held;
  }

  /**
   * The token that the application has supplied for this key: as the option `expectedLockToken` of `save()`, or as a
   * token that the enclosing code has received from the lock's owner.
   */
  #expectedFor(entity: FencedEntity, key: string): number | undefined {
    const given = currentPersistCall()?.expectedLockToken;
    const around = !isUnfenced() ? receivedToken(key)?.token : undefined;
    if (given !== undefined && around !== undefined && given !== around)
      this.#conflict(
        entity,
        { key, lease: null },
        `expectedLockToken is ${given}, but the work around this call was given token ${around} for "${key}"`,
        'One of the two is stale, so stop here and read the data again.',
      );
    return given ?? around;
  }

  #conflict(
    entity: FencedEntity,
    { key, lease }: Pick<WriteToken, 'key' | 'lease'>,
    facts: string,
    fix: string,
  ): void {
    this.policy.enforce(
      { kind: 'stale-write', entity, key, problem: 'has two different fencing tokens', fix },
      () => new FencedOutError(`${facts}. The row was not written. ${fix}`, { key, store: lease?.store }),
    );
  }

  /**
   * The tokens that were received from other lock owners, for keys that this call has not locked itself. If the call
   * does hold a key's lock, the received token is left out, and must equal that lock's token.
   */
  #receivedFor(entity: FencedEntity): readonly WriteToken[] {
    const given = receivedTokensOf(entity);
    if (given.length === 0) return [];
    const held = this.#leasesOf(entity).filter(isNotReleased);
    return given.flatMap(({ key, token }) => {
      const lease = held.find((candidate) => candidate.key === key);
      if (!lease) return this.#received(key, token);
      this.#agreeing(entity, writeTokenOf(lease), token);
      return [];
    });
  }

  #received(key: string, token: number): WriteToken {
    const writeToken = { key, qualifiedKey: this.tenantKeys.qualify(key), token, ownerId: null, lease: null };
    const carried = currentPersistCall()?.receivedWriteTokens;
    if (carried && !carried.some((one) => one.key === key)) carried.push(writeToken);
    return writeToken;
  }
}

export function isReliable(lease: Lease): boolean {
  try {
    for (const needed of assertedWith(lease)) assertWritable(needed);
    return true;
  } catch {
    return false; // If no other lock covers the write, the later check of the write throws the same error.
  }
}

/**
 * Returns a function that tells whether a write may still use a lease, like {@link isReliable}. It caches its results,
 * so the leases of one multi-key lock are checked only once. Use it for a single pass over many leases.
 */
function reliability(): (lease: Lease) => boolean {
  const known = new Map<readonly Lease[], boolean>();
  return (lease) => {
    const asserted = assertedWith(lease);
    if (!known.has(asserted)) known.set(asserted, isReliable(lease));
    return known.get(asserted) === true;
  };
}

function isNotReleased(lease: Lease): boolean {
  return lease.state.kind !== 'released';
}

function receivedTokensOf({ template }: FencedEntity): readonly HandedOverToken[] {
  if (isUnfenced()) return [];
  return receivedTokens().filter(({ key }) => matchKey(template, key) !== null);
}

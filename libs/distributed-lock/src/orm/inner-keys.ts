// Decides which keys of inner locks a transaction publishes for the write trigger. A key is published only while its
// fence row is pinned, or will be before COMMIT. `InnerCalls` sends the statements. See ADR 47.

import type { Lease } from '../core/index.js';
import type { PinnedToken } from '../transaction/index.js';
import type { AdapterFence } from './adapter-fence.js';
import type { SessionKeys } from './session-protocols.js';
import type { SqlTransactionScope } from './transaction-scope.js';

export class InnerKeys {
  /** The locks whose keys the session may have had at some time. */
  readonly #published = new Set<Lease>();
  readonly #pinned = new Set<Lease>();
  readonly #withdrawn = new Set<Lease>();

  constructor(
    private readonly scope: SqlTransactionScope,
    private readonly fence: AdapterFence,
  ) {
    // A rollback to a savepoint may release pins. On PostgreSQL, it may also bring back a withdrawn key.
    scope.end.savepointListeners.push(() => {
      this.#pinned.clear();
      this.#withdrawn.clear();
    });
  }

  notePinned(lease: Lease): void {
    this.#pinned.add(lease);
  }

  /** Returns the keys to publish for these retained locks and received tokens. */
  add(leases: readonly Lease[], tokens: readonly PinnedToken[]): SessionKeys {
    const { scope, fence } = this;
    const valid = leases.filter((lease) => this.#isValid(lease));
    for (const lease of valid) this.#published.add(lease);
    // A lock is never pinned under an older snapshot. The statement cannot wait until we know the isolation level, so the
    // server decides. MySQL shows only the level of the session, so there a known level comes first.
    const oneSnapshot = scope.dialect === 'mysql' ? scope.oneSnapshot : undefined;
    const isLate = (lease: Lease): boolean => oneSnapshot !== false && scope.hasReadBefore(lease);
    return {
      digests: fence.digestsOf([...valid.filter((lease) => !isLate(lease)), ...tokens]),
      ifReadCommitted: oneSnapshot ? '' : fence.digestsOf(valid.filter(isLate)),
    };
  }

  /** Returns the keys that remain, or undefined if there is nothing to withdraw. */
  withdrawReleased(tokens: readonly PinnedToken[]): SessionKeys | undefined {
    const before = this.#withdrawn.size;
    for (const lease of this.#published) if (!this.#isValid(lease)) this.#withdrawn.add(lease);
    return this.#withdrawn.size > before ? this.add([...this.#published], tokens) : undefined;
  }

  /** The transaction commits even if the pin of a released lock fails. */
  #isValid(lease: Lease): boolean {
    return lease.state.kind !== 'released' || this.#pinned.has(lease);
  }
}

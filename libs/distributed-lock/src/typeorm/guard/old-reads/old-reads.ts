// Rejects a write whose read, although it ran under the lock, has missed the version of an earlier owner. That happens if
// a proxy sends reads to a standby that lags. The write guards ask here which version the owner has seen.
//
// Once an owner has raised its fence, no earlier owner can write. So if the owner with token 43 has read a row with token
// 41, and its write finds token 42, that read was old. The guard makes this comparison in the write's own statement.
// Wherever a token or an id could mean something else, nothing is compared. See ADR 64.

import { leasesOn } from '../../../core/index.js';
import type { FencedEntity } from '../../fence/index.js';
import type { SeenVersion } from '../calls/request-reads.js';
import type { Statement } from '../connection/statement.js';
import type { RowVersion, WriteToken } from '../expression/guard-expression.js';
import type { ReadTracker } from '../reads/read-tracker.js';
import { readings } from '../reads/row-queries.js';
import type { RowVersions } from './row-versions.js';

export class OldReads {
  /** The holds of locks under which the application may have moved, copied or restored a token. */
  readonly #withoutProof = new WeakSet<object>();

  constructor(
    readonly versions: RowVersions,
    private readonly tracker: ReadTracker,
  ) {}

  /** Called for a statement that may write a fenced table without a guard. */
  noteUnguarded({ leases }: Statement): void {
    for (const { hold } of leases) this.#withoutProof.add(hold);
  }

  /**
   * Adds to each token the version of the row that its owner has read, so that the guard compares it.
   *
   * @param row has the primary key. If `save()` has loaded it, that read counts too, because it decides which columns are written
   * @param given the application's object, if it has passed one
   */
  withSeen(
    entity: FencedEntity,
    row: object,
    tokens: readonly WriteToken[],
    given?: object,
  ): readonly WriteToken[] {
    const reads = this.#readsOf(entity, row, given);
    return tokens.map((writeToken) => {
      let seen: RowVersion | undefined;
      for (const read of reads)
        if (this.#counts(read, writeToken) && read.token < (seen ?? writeToken).token) seen = read;
      return seen ? { ...writeToken, seen } : writeToken;
    });
  }

  /**
   * For a row in which `save()` has found nothing to change, so that no guard runs. True if `save()` and the application
   * have seen the versions of two earlier owners. One of them is old, and two equal payments may look like one.
   *
   * @param stored the row as `save()` has loaded it
   */
  differ(entity: FencedEntity, given: object, stored: object, writeToken: WriteToken): boolean {
    const [first, second] = this.#readsOf(entity, stored, given);
    if (!this.#counts(first, writeToken) || !this.#counts(second, writeToken)) return false;
    // Another program may have inserted the row again in `unfenced()`, which gives it the token 0.
    return first.schema === second.schema && first.token !== second.token && second.token > 0;
  }

  /**
   * The reads that have loaded `given` and `row`. If the application passes a copy or plain values, its latest read of the row
   * stands for them.
   */
  #readsOf(
    entity: FencedEntity,
    row: object,
    given: object | undefined,
  ): readonly (SeenVersion | undefined)[] {
    const id = this.versions.idOf(entity, row);
    const versionOf = (object: object | undefined): SeenVersion | undefined => {
      const version = object && readings.get(object)?.version;
      return version?.of === id ? version : undefined;
    };
    return [versionOf(given) ?? this.tracker.latestVersion(entity, row, id), versionOf(row)];
  }

  /** True for a version of an earlier owner that was read under this very lock, after its fence was raised. */
  #counts(read: SeenVersion | undefined, { lease, token }: WriteToken): read is SeenVersion {
    if (!read || !lease || read.token >= token || this.#withoutProof.has(lease.hold)) return false;
    // Tenants have equal keys and ids, so a read under another lock on this key may be of another row.
    const [innermost] = leasesOn(read.reading.atWork, lease.key);
    return innermost?.hold === lease.hold && this.tracker.isFresh(read.reading, [lease]);
  }
}

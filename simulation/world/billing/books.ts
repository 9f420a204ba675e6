import { contextLeases } from '../../../libs/distributed-lock/src/core/index.js';
import type {
  CommitMarkerDatabase,
  StoredResult,
} from '../../../libs/distributed-lock/src/idempotency/index.js';
import type { Bank } from '../bank.js';
import type { Machine } from '../machine.js';

/** What `attempt.transaction()` passes to its work. The change happens at the commit. */
export type Write = (change: () => void) => void;

/** The transactions of the database, with their table of markers. */
export class Books {
  readonly #markers = new Map<string, StoredResult>();
  /** The transaction that has locked a marker. A later one ends it, as the database does with an idle one. */
  readonly #lockedBy = new Map<string, string>();

  constructor(private readonly bank: Bank) {}

  /** The database, as a process on `machine` reaches it. */
  for(machine: Machine): CommitMarkerDatabase {
    const { bank } = this;
    return {
      tenant: undefined,
      is: () => true,
      isProtectedBy: () => true,
      findAndKeep: (prefix) =>
        bank.query(machine, 'find markers', () =>
          [...this.#markers.keys()].filter((id) => id.startsWith(prefix)),
        ),
      // The shortest retention: the protocol must not depend on it while the store keeps its data.
      expire: (ids) =>
        bank.query(machine, 'delete markers', () => ids.forEach((id) => this.#markers.delete(id))),
      claimWithin: async ({ id, ownerId }, _, work) => {
        const leases = contextLeases();
        const result = await bank.query(machine, 'begin', () => {
          this.#lockedBy.set(id, ownerId);
          return this.#markers.get(id);
        });
        if (result) return { kind: 'done', result };
        const claimed = { kind: 'claimed', fence: 1, attempt: 1, takenOver: false } as const;
        const changes: (() => void)[] = [];
        const ending = await work(claimed, ((change) => changes.push(change)) satisfies Write);
        await bank.query(machine, 'commit', () => {
          for (const lease of leases) bank.requireFence(lease);
          if (this.#lockedBy.get(id) !== ownerId) throw new Error('the transaction was ended');
          if (ending.kind === 'done') this.#markers.set(id, ending.result);
          for (const change of changes) change();
        });
        return claimed;
      },
    };
  }
}

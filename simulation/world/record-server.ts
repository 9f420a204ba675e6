import type {
  FinalAnswer,
  IdempotencyStore,
  JournalStore,
  JournalWrite,
  RecordClaim,
  RecordEnding,
  RecordRenewal,
  StoredResult,
} from '../../libs/distributed-lock/src/idempotency/index.js';
import { memoryIdempotencyStore } from '../../libs/distributed-lock/src/stores/memory/index.js';
import { Machine } from './machine.js';
import { ROUND_TRIPS, type Delivery, type Network, type Server } from './network.js';
import type { Story } from './story.js';
import type { Witness } from './witness.js';

/** What the server has really said and done about one payment. */
interface Truth {
  /** The process that has claimed it last. */
  readonly who: string;
  ownerId: string;
  fence: number;
  readonly sinceMs: number;
  /** When others may take over. 0 once its owner has ended it. */
  endsAtMs: number;
  /** It was granted by a message that came too late, or a second time, so that its owner may never know of it. */
  isStray: boolean;
  /** Whether the work has begun under this claim. */
  hasBegun: boolean;
  /** Whether a retry has found it crashed, and nobody has settled it since. */
  isStopped: boolean;
  /** The result, once the work is done. */
  done: string | undefined;
}

/** The server that remembers payments. It runs the real store of records in memory. */
export class RecordServer implements Server {
  readonly name = 'the record server';
  readonly receivesDuplicates = true;
  awayUntilMs = 0;
  /** The ids of the calls that the journal has as unfinished. */
  readonly openEntries = new Set<string>();
  readonly #machine: Machine;
  readonly #store: IdempotencyStore;
  readonly #truth = new Map<string, Truth>();
  /** Owners that have said how their work ended, or that they gave it up. */
  readonly #givenUp = new Set<string>();

  constructor(
    private readonly network: Network,
    private readonly witness: Witness,
    private readonly story: Story,
  ) {
    this.#machine = new Machine(witness.world, 98, story.seed, {
      rate: 1 - story.drift / 2,
      offsetMs: 9_000,
    });
    this.#store = memoryIdempotencyStore({ clock: this.#machine.clock });
  }

  /** True until another owner has claimed the record. */
  belongsTo(id: string, ownerId: string): boolean {
    return this.#truth.get(id)?.ownerId === ownerId;
  }

  noteBegun(id: string, ownerId: string): void {
    const truth = this.#truth.get(id);
    if (truth?.ownerId === ownerId) truth.hasBegun = true;
  }

  /** The payments that wait for an operator, although their work has not begun. */
  get stoppedUnbegun(): readonly string[] {
    return [...this.#truth].filter(([, { isStopped, hasBegun }]) => isStopped && !hasBegun).map(([id]) => id);
  }

  /** The owner of the latest claim, until it has ended that. */
  ownerOf(id: string): string | undefined {
    const truth = this.#truth.get(id);
    return truth?.endsAtMs ? truth.ownerId : undefined;
  }

  /** The result that every call must get from now on. Undefined while the work is not done. */
  resultOf(id: string): string | undefined {
    return this.#truth.get(id)?.done;
  }

  /** Records that are marked as running, with their process, except those that no client can know of yet. */
  get running(): readonly (readonly [string, string])[] {
    const nowMs = this.#machine.clock.monotonicMs();
    const knownMs = nowMs - this.story.latencyMs * ROUND_TRIPS;
    return [...this.#truth]
      .filter(([, { sinceMs, endsAtMs, isStray }]) => endsAtMs > nowMs && sinceMs < knownMs && !isStray)
      .map(([id, { who }]) => [id, who] as const);
  }

  /** The store, as a process on `machine` reaches it. */
  for(machine: Machine): IdempotencyStore {
    const store = this.#store;
    const send = <T>(what: string, work: (delivery: Delivery) => Promise<T>): Promise<T> =>
      this.network.send(machine, this, what, work);
    const journal = store.journal as JournalStore;
    const who = machine.name; // messages of a process may arrive when the next one runs
    return {
      kind: store.kind,
      minLeaseMs: store.minLeaseMs,
      purgesItself: true,
      claim: (claim) => send('claim', (delivery) => this.#claim(who, claim, delivery)),
      renew: (renewal) => send('renew the claim', () => this.#renew(renewal)),
      settle: (id, ownerId, ending) => send('settle', () => this.#settle(who, id, ownerId, ending)),
      resolve: (id, result, keepMs) => send('resolve', () => this.#resolve(who, id, result, keepMs)),
      forget: (id, _, fence) => send('forget', () => this.#forget(who, id, fence)),
      read: (id) => send('read the record', () => store.read(id, 0)),
      purge: () => Promise.resolve(0),
      close: () => Promise.resolve(),
      journal: {
        open: () => Promise.resolve(),
        get: (...args) => send('read the steps', () => journal.get(...args)),
        put: (space, write) => send('write the steps', () => this.#put(who, space, write)),
        takeDue: (...args) => send('sweep', () => journal.takeDue(...args)),
        postpone: (...args) => send('postpone', () => journal.postpone(...args)),
        list: (...args) => send('list', () => journal.list(...args)),
        count: (...args) => send('count', () => journal.count(...args)),
      },
    };
  }

  async #put(who: string, space: string, write: JournalWrite) {
    const entry = await (this.#store.journal as JournalStore).put(space, write, 0);
    const { id, isOpen, body } = entry;
    if (isOpen) this.openEntries.add(id);
    else this.openEntries.delete(id);
    const verb = body === write.body ? 'takes' : 'rejects';
    const shown = /"waiting":{.*?}|"steps".*/g;
    this.witness.saw(id, `${verb} ${write.isOpen ? 'open' : 'closed'} steps`);
    this.witness.note(this.name, () => {
      const steps = write.body
        .match(shown)
        ?.join()
        .replace(/,"(input|\w+AtMs|refusal)":("(\\.|[^"])*"|[\d.]+|{.*?"})/g, '');
      return `${verb} the ${write.isOpen ? 'open' : 'closed'} entry of ${who} for ${id}: ${steps}`;
    });
    return entry;
  }

  async #claim(who: string, claim: RecordClaim, delivery: Delivery) {
    const { witness } = this;
    const { id, ownerId } = claim;
    const response = await this.#store.claim(claim, 0);
    witness.note(this.name, () => `says ${response.kind} to ${who}, who claims ${id}`);
    witness.saw(id, response.kind);
    const last = this.#truth.get(id);
    if (last) last.isStopped = response.kind === 'abandoned';
    if (response.kind !== 'claimed') return response;
    const { fence } = response;
    const isNew = !last || fence > last.fence || last.ownerId === ownerId;
    witness.expect(isNew, 'the fence of a payment only rises', () => `${id}: ${fence}`);
    witness.expect(!last?.done, 'what is done is not done again', () => id);
    const isStray = delivery === 'again' || (delivery === 'undelivered' && this.#givenUp.has(ownerId));
    const sinceMs = this.#machine.clock.monotonicMs();
    const endsAtMs = sinceMs + claim.leaseMs;
    this.#truth.set(id, {
      who,
      ownerId,
      fence,
      sinceMs,
      endsAtMs,
      isStray,
      hasBegun: false,
      isStopped: false,
      done: undefined,
    });
    return response;
  }

  async #resolve(who: string, id: string, result: StoredResult, keepMs: number) {
    const response = await this.#store.resolve(id, result, keepMs, 0);
    this.witness.note(this.name, () => `says ${response} to ${who}, who resolves ${id}`);
    this.witness.saw(id, `resolve ${response}`);
    const truth = this.#truth.get(id);
    if (response === 'resolved' && truth)
      Object.assign(truth, { endsAtMs: 0, isStopped: false, done: result.body });
    return response;
  }

  async #forget(who: string, id: string, fence: number | undefined) {
    const response = await this.#store.forget(id, 0, fence);
    this.witness.note(this.name, () => `says ${response} to ${who}, who forgets ${id}`);
    this.witness.saw(id, response);
    if (response !== 'forgotten') return response;
    // The note of a stopped call may be written again.
    if (id.includes('stopped ')) this.#truth.delete(id);
    const truth = this.#truth.get(id);
    this.witness.expect(!truth?.done, 'a stored result is never deleted', () => id);
    if (truth) truth.isStopped = false;
    return response;
  }

  async #renew(renewal: RecordRenewal) {
    const response = await this.#store.renew(renewal, 0);
    const truth = this.#truth.get(renewal.id);
    if (response === 'renewed' && truth) truth.endsAtMs = this.#machine.clock.monotonicMs() + renewal.leaseMs;
    return response;
  }

  async #settle(who: string, id: string, ownerId: string, ending: RecordEnding | FinalAnswer) {
    const { witness } = this;
    const response = await this.#store.settle(id, ownerId, ending, 0);
    this.#givenUp.add(ownerId);
    witness.note(this.name, () => `says ${response} to ${who}, whose ${id} is ${ending.kind}`);
    witness.saw(id, `${ending.kind} ${response}`);
    const truth = this.#truth.get(id);
    if (response !== 'settled' || !truth) return response;
    witness.expect(truth.ownerId === ownerId, 'only its owner ends a payment', () => id);
    truth.endsAtMs = 0;
    if (ending.kind !== 'done') return response;
    const { body } = ending.result;
    witness.expect((truth.done ?? body) === body, 'a stored result never changes', () => `${id}: ${body}`);
    truth.done = body;
    return response;
  }
}

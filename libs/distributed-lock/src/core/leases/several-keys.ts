// Acquires several keys for one call, and combines them into one lease that is held only while all of them are.
// `LockService` uses it for a list of keys, such as the two accounts of a transfer.
//
// Each key has a hold of its own, with its own token, renewals and fence row.

import { contextChain } from '../context/async-context.js';
import { isLive, type LeaseState } from '../renewal/lease-monitor.js';
import {
  errorOfUnstartedWork,
  hasCode,
  LockKeyInvalidError,
  LockConfigInvalidError,
  type LeaseLostError,
  type LossReason,
} from '../errors/errors.js';
import type { ReleaseResult } from './hold.js';
import type { HoldOptions } from './hold-options.js';
import { Lease, type Hold } from './lease.js';
import { MANY_KEYS } from './lease-lists.js';

/** Lists often come from a request, and some stores need a round trip for each key. */
const MAX_KEYS = 2_000;
/** How many keys of one call are acquired or released concurrently. */
const KEYS_AT_ONCE = 128;

/** @throws {LockKeyInvalidError} work cannot run under that many keys */
export function requireKeyCount(count: number): void {
  if (count <= MAX_KEYS) return;
  throw new LockKeyInvalidError(
    `A call can run under at most ${MAX_KEYS} keys, and this one has more. The work did not start. Split it into batches.`,
  );
}

/** @param leases one for each key */
export function leaseOf(leases: readonly Lease[]): Lease {
  return leases.length === 1 ? (leases[0] as Lease) : new LeaseOfSeveral(leases);
}

/**
 * Acquires all of these locks, or none. If the first ones expire while the call waits out an outage for a later one, it
 * starts again.
 *
 * @param batchesInto returns the `acquireFree` of {@link acquireInOrder}
 */
export async function acquireAll<Request extends HoldOptions>(
  requests: readonly Request[],
  acquire: (request: Request) => Promise<Hold>,
  batchesInto: (holds: Hold[]) => ((batch: readonly Request[]) => Promise<void>) | undefined,
): Promise<readonly Hold[]> {
  const shared = { isOneOfSeveral: requests.length > 1, earlierOutages: { ms: 0 } };
  for (let outageMsBefore = 0; ; outageMsBefore = shared.earlierOutages.ms) {
    const holds: Hold[] = [];
    try {
      await acquireInOrder(
        requests,
        holds,
        (request) => acquire({ ...request, ...shared }),
        batchesInto(holds),
      );
      for (const hold of holds) hold.assertHeld();
      holds.forEach((hold, i) => (hold.secondTo = requests[i]?.secondTo));
      bindTogether(holds);
      return holds;
    } catch (error) {
      await Promise.all(holds.map((hold) => hold.abandon()));
      const outageMs = shared.earlierOutages.ms;
      const hasOutlastedOutage =
        outageMs > outageMsBefore && outageMs < (requests[0] as Request).timing.outageWaitMs;
      if (!hasOutlastedOutage || !hasCode(error, 'LEASE_LOST', 'LEASE_UNCERTAIN'))
        throw errorOfUnstartedWork(error);
    }
  }
}

/**
 * Acquires the locks in the given order. The first few are acquired one by one. After that, each batch is as large as
 * the run of free keys before it, so the number of tries that busy keys waste stays linear.
 *
 * @param holds receives the locks, also after a failure
 * @param acquireFree appends the locks up to the first busy one to `holds`
 */
async function acquireInOrder<Request>(
  requests: readonly Request[],
  holds: Hold[],
  acquire: (request: Request) => Promise<Hold>,
  acquireFree: ((batch: readonly Request[]) => Promise<void>) | undefined,
): Promise<void> {
  for (let runStart = 0; holds.length < requests.length;) {
    const size = Math.min(holds.length - runStart, KEYS_AT_ONCE);
    const end = holds.length + size;
    if (acquireFree && size >= MANY_KEYS) {
      await acquireFree(requests.slice(holds.length, end));
      if (holds.length < end) runStart = holds.length;
    } else holds.push(await acquire(requests[holds.length] as Request));
  }
}

/** A run under one lock, which lasts until `end` is called. */
interface OpenRun<T> {
  readonly result: Promise<T>;
  end(outcome: Promise<T>): void;
}

/**
 * Runs `work` under all the locks, and passes it their combined lease. The runs begin in order but are not nested, so
 * the async context stays shallow.
 *
 * @param runUnder runs a function under one of the locks, and passes it that lock's lease
 */
export async function runUnderAll<One, T>(
  all: readonly One[],
  runUnder: (one: One, work: (lease: Lease) => Promise<T>) => Promise<T>,
  work: (lease: Lease) => Promise<T> | T,
): Promise<T> {
  const leases: Lease[] = [];
  const runs: OpenRun<T>[] = [];
  let outcome = new Promise<T>((resolve, reject) => {
    const enterAll = async (): Promise<T> => {
      for (const one of all.slice(0, -1)) {
        const [entered, ended] = [Promise.withResolvers<void>(), Promise.withResolvers<T>()];
        const result = runUnder(one, (lease) => {
          leases.push(lease);
          entered.resolve();
          return ended.promise;
        });
        if (leases.length === runs.length) await Promise.race([entered.promise, result]);
        runs.push({ result, end: ended.resolve });
        result.catch(reject); // after a termination, reject without waiting for work that may hang
      }
      return runUnder(all.at(-1) as One, async (last) => {
        const lease = leaseOf([...leases, last]);
        return lease === last ? work(lease) : lease.runInContext(() => work(lease));
      });
    };
    enterAll().then(resolve, reject);
  });
  do {
    await Promise.allSettled([outcome]);
    outcome = endAll(runs.splice(-KEYS_AT_ONCE), outcome);
  } while (runs.length > 0);
  return outcome;
}

/** Settles as `outcome`, unless one of the runs reports that its lock was lost. */
async function endAll<T>(runs: readonly OpenRun<T>[], outcome: Promise<T>): Promise<T> {
  for (const run of runs) run.end(outcome);
  const [given, ...results] = await Promise.allSettled([outcome, ...runs.map(({ result }) => result)]);
  for (const result of results.reverse())
    if (result.status === 'rejected' && (given.status !== 'rejected' || given.reason !== result.reason))
      throw result.reason;
  return outcome;
}

/** Links the holds of one call, so that each write under them requires all of the locks. */
function bindTogether(holds: readonly Hold[]): void {
  if (holds.length < 2) return;
  const leases = holds.map(({ lease }) => lease);
  const together = { leases, isOneKey: leases.filter(isGiven).length <= 1 };
  for (const hold of holds) hold.together = together;
  if (together.isOneKey) for (const hold of holds) hold.onStateChange((state) => endWith(state, hold, holds));
}

/** An operator or a test takes away one key, and expects the next owner to start. */
function endWith(state: LeaseState, lost: Hold, holds: readonly Hold[]): void {
  if (state.kind !== 'lease-lost') return;
  for (const hold of holds.filter((one) => one !== lost && isLive(one.state))) {
    hold.lose(state.reason);
    void hold.release();
  }
}

function isGiven({ isOfSecondKey }: Lease): boolean {
  return !isOfSecondKey;
}

class LeaseOfSeveral extends Lease {
  #aborter: AbortController | undefined;

  /** The leases of the given keys, followed by those of their second keys. */
  private readonly leases: readonly Lease[];
  readonly #given: readonly Lease[];

  constructor(leases: readonly Lease[]) {
    const given = leases.filter(isGiven);
    const [first] = given as [Lease];
    super(first.hold, first);
    this.#given = given;
    this.leases = [...given, ...leases.filter((lease) => !isGiven(lease))];
  }

  override get each(): readonly Lease[] {
    return this.leases;
  }

  override get key(): string {
    return this.#commaSeparated(({ key }) => key);
  }

  override get template(): string {
    return this.#commaSeparated(({ template }) => template);
  }

  override get qualifiedKey(): string {
    return this.#commaSeparated(({ qualifiedKey }) => qualifiedKey);
  }

  /** @throws {LockConfigInvalidError} each key has a token of its own */
  override get token(): number {
    const [first] = this.#given as readonly [Lease];
    if (this.#given.length === 1) return first.token;
    const { key } = first;
    throw new LockConfigInvalidError(
      `This work holds several locks (${this.key}), and each has a token of its own. Select one: ` +
        `lease.tokenOf('${key}'), or fencingHeaders('${key}').`,
      { key, store: this.store },
    );
  }

  override get state(): LeaseState {
    const states = this.leases.map(({ state }) => state);
    return (
      states.find((state) => !isLive(state)) ??
      states.find(({ kind }) => kind === 'uncertain') ??
      (states[0] as LeaseState)
    );
  }

  override get signal(): AbortSignal {
    if (this.#aborter) return this.#aborter.signal;
    const aborter = (this.#aborter = new AbortController());
    for (const { signal } of this.leases) {
      const abort = (): void => aborter.abort(signal.reason);
      if (signal.aborted) abort();
      else signal.addEventListener('abort', abort, { once: true });
    }
    return aborter.signal;
  }

  override get remainingMs(): number {
    return Math.min(...this.leases.map(({ remainingMs }) => remainingMs));
  }

  override get heldMs(): number {
    return Math.min(...this.leases.map(({ heldMs }) => heldMs));
  }

  override onStateChange(listener: (state: LeaseState) => void): () => void {
    const ends = this.leases.map((lease) => lease.onStateChange(() => listener(this.state)));
    return () => ends.forEach((end) => end());
  }

  override assertHeld(): void {
    for (const lease of this.leases) lease.assertHeld();
  }

  override async extend(ttlMs: number): Promise<void> {
    await Promise.all(this.leases.map((lease) => lease.extend(ttlMs)));
  }

  override async release(): Promise<ReleaseResult> {
    const results = await Promise.all(this.leases.map((lease) => lease.release()));
    return results.find((result) => result === 'already-gone') ?? 'released';
  }

  override async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.leases.map((lease) => lease[Symbol.asyncDispose]()));
  }

  override async run<T>(work: () => Promise<T> | T): Promise<T> {
    requireKeyCount(this.#given.length);
    return runUnderAll(
      this.leases,
      (lease, inner) => lease.run(() => inner(lease)),
      () => work(),
    );
  }

  override lose(reason: LossReason): void {
    for (const lease of this.leases) lease.lose(reason);
  }

  override lossError(): LeaseLostError | undefined {
    return this.leases.map((lease) => lease.lossError()).find((error) => error !== undefined);
  }

  override get over(): boolean {
    return this.leases.every(({ over }) => over);
  }

  override get inUse(): boolean {
    return this.leases.some(({ inUse }) => inUse);
  }

  override runInContext<T>(work: () => Promise<T> | T): Promise<T> {
    return contextChain.run(this, () => Promise.resolve(work()));
  }

  #commaSeparated(textOf: (lease: Lease) => string): string {
    return this.#given.map(textOf).join(', ');
  }
}

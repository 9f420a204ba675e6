import * as fc from 'fast-check';

import { lockBench, outcomeOf, settled, type LockBench } from '../../../test/lock-bench.js';
import { isLockError } from '../errors/errors.js';
import { type Lease } from './lease.js';

/** A call on one of a few keys, and what its body does: calls one after another, side by side, or not awaited. */
interface Call {
  readonly key: string;
  /** False: it is not given the lease of its key, although the calls around it may hold that. */
  readonly isPassedLease: boolean;
  readonly turns: number;
  readonly how: 'in-turn' | 'parallel' | 'unawaited';
  readonly fails: boolean;
  readonly inner: readonly Call[];
}

interface Kinds {
  readonly keys: readonly string[];
  readonly isPassedLease: fc.Arbitrary<boolean>;
}

function callOfDepth(depth: number, kinds: Kinds): fc.Arbitrary<Call> {
  return fc.record({
    key: fc.constantFrom(...kinds.keys),
    isPassedLease: kinds.isPassedLease,
    turns: fc.integer({ min: 0, max: 3 }),
    how: fc.constantFrom('in-turn', 'parallel', 'unawaited'),
    fails: fc.boolean(),
    inner: depth === 0 ? fc.constant([]) : fc.array(callOfDepth(depth - 1, kinds), { maxLength: 3 }),
  });
}

/** A body that runs, or has run. */
interface Body {
  readonly key: string;
  readonly lease: Lease;
  /** The body whose lease let it in; undefined when it took the lock. */
  readonly host: Body | undefined;
  /** The innermost body for each key, itself included: whose lease is passed on. */
  readonly innermost: ReadonlyMap<string, Body>;
  /** Keys that stay held until the calls that it awaits have ended. */
  readonly heldMeanwhile: ReadonlySet<string>;
}

/** Runs trees of calls, and records which bodies overlap and how each call ends. */
class Watch {
  readonly #inside = new Set<Body>();
  readonly #underWay: Promise<unknown>[] = [];
  readonly faults: string[] = [];
  entered = 0;
  joined = 0;
  timedOut = 0;

  constructor(private readonly bench: LockBench) {}

  start(call: Call, caller?: Body, isAwaited = false): Promise<unknown> {
    const ended = this.#judge(call, caller, isAwaited);
    this.#underWay.push(ended);
    return ended;
  }

  async allEnded(): Promise<void> {
    for (let known = 0; known < this.#underWay.length;) {
      known = this.#underWay.length;
      await Promise.all(this.#underWay);
    }
  }

  /** Runs one call, and compares how it ended with what it was passed. */
  async #judge(call: Call, caller: Body | undefined, isAwaited: boolean): Promise<void> {
    const host = call.isPassedLease ? caller?.innermost.get(call.key) : undefined;
    const hasEnded = host?.lease.state.kind === 'released';
    const waitsForItself = !host && isAwaited && caller?.heldMeanwhile.has(call.key) === true;
    let hasRun = false;
    const outcome = await outcomeOf(
      this.bench.locks.withLock(call.key, { ttlMs: 3_600_000, waitMs: 50, lease: host?.lease }, (lease) => {
        hasRun = true;
        return this.#body(call, lease, host, caller, isAwaited);
      }),
    );
    const actual = describeOutcome(outcome);
    const expected = hasRun ? (call.fails ? 'planned' : 'done') : hasEnded ? 'LOCK_NOT_HELD' : 'LOCK_TIMEOUT';
    if (actual !== expected)
      this.faults.push(`a call on ${call.key} ended with ${actual}, not with ${expected}`);
    if (hasRun && (hasEnded || waitsForItself)) this.faults.push(`a call on ${call.key} should have waited`);
    if (actual === 'LOCK_TIMEOUT') this.timedOut += 1;
  }

  async #body(
    { key, turns, how, fails, inner }: Call,
    lease: Lease,
    host: Body | undefined,
    caller: Body | undefined,
    isAwaited: boolean,
  ): Promise<void> {
    const innermost = new Map(caller?.innermost);
    const heldMeanwhile = new Set(isAwaited ? caller?.heldMeanwhile : []).add(key);
    const body: Body = { key, lease, host, innermost, heldMeanwhile };
    innermost.set(key, body);
    await this.#enter(body);
    for (let i = 0; i < turns; i++) await settled();
    if (how === 'parallel') await Promise.all(inner.map((call) => this.start(call, body, true)));
    if (how === 'in-turn') for (const call of inner) await this.start(call, body, true);
    if (how === 'unawaited') for (const call of inner) void this.start(call, body);
    await this.#leave(body);
    if (fails) throw new Error('planned');
  }

  async #enter(body: Body): Promise<void> {
    for (const other of this.#inside) {
      if (other.key !== body.key || isHostOf(other, body)) continue;
      this.faults.push(`two bodies are inside ${body.key}, and neither has passed its lease to the other`);
    }
    this.#inside.add(body);
    this.entered += 1;
    if (body.host) this.joined += 1;
    if (body.host && body.host.lease.token !== body.lease.token)
      this.faults.push('a joined call has another token');
    await this.#check(body);
  }

  async #leave(body: Body): Promise<void> {
    await this.#check(body);
    this.#inside.delete(body);
  }

  /** The grant spans every body: the store has the key taken, and the lease is held. */
  async #check({ key, lease }: Body): Promise<void> {
    if (!(await this.bench.store.taken(key))) this.faults.push(`${key} is free in the store`);
    if (lease.state.kind !== 'acquired') this.faults.push(`the lease of ${key} is ${lease.state.kind}`);
  }
}

function isHostOf(candidate: Body, body: Body): boolean {
  for (let { host } = body; host; host = host.host) if (host === candidate) return true;
  return false;
}

/** A failure prints the seed; SEED repeats it, FC_RUNS makes it longer. */
const RUNS = {
  seed: Number(process.env.SEED ?? 1),
  numRuns: Number(process.env.FC_RUNS ?? 40),
};

async function expectNothingLeft({ locks, clock, store }: LockBench): Promise<void> {
  expect(locks.busy).toBe(false);
  expect(clock.armed).toBe(0);
  for (const key of ['a', 'b', 'c']) expect(await store.taken(key)).toBe(false);
}

describe('random trees of calls, nested, parallel or not awaited', () => {
  it('never run two calls at once that were passed the same lease, or none, and leave nothing behind', async () => {
    let joined = 0;
    let timedOut = 0;
    const mostArePassed = fc.integer({ min: 0, max: 3 }).map((n) => n > 0);
    const call = callOfDepth(3, { keys: ['a', 'b', 'c'], isPassedLease: mostArePassed });
    const property = fc.asyncProperty(fc.array(call, { minLength: 1, maxLength: 4 }), async (roots) => {
      const bench = lockBench();
      const watch = new Watch(bench);
      for (const root of roots) void watch.start(root);
      let open = true;
      const ended = watch.allEnded().then(() => (open = false));
      while (open) await bench.clock.advance(10);
      await ended;
      await settled();
      joined += watch.joined;
      timedOut += watch.timedOut;
      expect(watch.faults).toEqual([]);
      await expectNothingLeft(bench);
    });
    await fc.assert(property, RUNS);
    expect(joined).toBeGreaterThan(40);
    expect(timedOut).toBeGreaterThan(20);
  });

  it('never make a call wait for itself if every call is passed the innermost lease', async () => {
    let joined = 0;
    const call = callOfDepth(4, { keys: ['a'], isPassedLease: fc.constant(true) });
    const property = fc.asyncProperty(fc.array(call, { minLength: 1, maxLength: 3 }), async (roots) => {
      const bench = lockBench();
      const watch = new Watch(bench);
      for (const root of roots) void watch.start(root);
      await watch.allEnded(); // the clock stands still: a wait that only time can end would hang here
      await settled();
      joined += watch.joined;
      expect(watch.faults).toEqual([]);
      expect(watch.entered).toBe(roots.reduce((sum, root) => sum + sizeOf(root), 0));
      await expectNothingLeft(bench);
    });
    await fc.assert(property, RUNS);
    expect(joined).toBeGreaterThan(200);
  });
});

function describeOutcome(outcome: unknown): string {
  if (isLockError(outcome)) return outcome.code;
  return outcome instanceof Error ? outcome.message : 'done';
}

function sizeOf({ inner }: Call): number {
  return inner.reduce((sum, call) => sum + sizeOf(call), 1);
}

import { ManualClock } from '../../../test/lock-bench.js';
import { memoryStore } from '../../stores/memory/index.js';
import type { Lease, LockEvent } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import { LeaderElection, type LeaderStatus, type LeaderWork } from './leader-election.js';

const ROLE = 'price-feed';
/** After this time, some process leads again if the role is free. */
const SOON_MS = 2_000;
const MINUTE_MS = 60_000;

/** One store, and processes that can be cut off from it. */
class Cluster {
  readonly clock = new ManualClock();
  readonly #store = memoryStore({ clock: this.clock });

  /** @param work default: it goes on until its signal aborts */
  async join(work: LeaderWork = untilAborted): Promise<Process> {
    const process = new Process(this.clock, this.#store, work);
    await this.clock.advance(0);
    return process;
  }
}

class Process {
  isCutOff = false;
  readonly terms: Lease[] = [];
  readonly events: LockEvent[] = [];
  readonly elections: LeaderElection;
  readonly withdraw: () => Promise<void>;

  constructor(clock: ManualClock, store: ReturnType<typeof memoryStore>, work: LeaderWork) {
    const reach =
      <Args extends unknown[], Result>(command: (...args: Args) => Promise<Result>) =>
      (...args: Args): Promise<Result> =>
        this.isCutOff ? Promise.reject(new Error('connection refused')) : command(...args);
    const reached = {
      kind: store.kind,
      minTtlMs: 1,
      keepsReleasedKeys: true,
      tryAcquire: reach(store.tryAcquire.bind(store)),
      renew: reach(store.renew.bind(store)),
      release: reach(store.release.bind(store)),
      close: () => Promise.resolve(),
    };
    const locks = new LockService({ stores: { default: reached }, clock });
    locks.events.subscribe((event) => void this.events.push(event));
    this.elections = new LeaderElection(locks);
    this.withdraw = this.elections.lead(ROLE, (lease) => {
      this.terms.push(lease);
      return work(lease);
    });
  }

  get state(): LeaderStatus['state'] | undefined {
    return this.elections.status(ROLE)?.state;
  }

  of<Type extends LockEvent['type']>(type: Type): Extract<LockEvent, { type: Type }>[] {
    return this.events.filter((event): event is Extract<LockEvent, { type: Type }> => event.type === type);
  }
}

function untilAborted({ signal }: Lease): Promise<void> {
  return new Promise((resolve) => signal.addEventListener('abort', () => resolve()));
}

describe('a leader', () => {
  it('leads for as long as its work lasts; then another process does, in a higher term', async () => {
    const cluster = new Cluster();
    let finish = (): void => undefined;
    const first = await cluster.join(() => new Promise<void>((resolve) => (finish = resolve)));
    const second = await cluster.join();
    await cluster.clock.advance(20 * MINUTE_MS);
    expect([first.state, second.state]).toEqual(['leading', 'campaigning']);
    finish();
    await cluster.clock.advance(SOON_MS);
    expect([first.state, second.state]).toEqual(['campaigning', 'leading']);
    expect(second.terms[0]?.token).toBeGreaterThan(first.terms[0]?.token ?? Infinity);
    expect(second.elections.status(ROLE)?.term).toBe(second.terms[0]?.token);
  });

  it('steps down gracefully: its signal aborts, and it holds the lock until its work has ended', async () => {
    const cluster = new Cluster();
    let finish = (): void => undefined;
    const first = await cluster.join(async (lease) => {
      await untilAborted(lease);
      await new Promise<void>((resolve) => (finish = resolve));
    });
    const second = await cluster.join();
    let isOver = false;
    const steps = first.elections.stepDown(ROLE).then((led) => (isOver = led));
    await cluster.clock.advance(5_000);
    first.terms[0]?.assertHeld();
    expect([first.state, second.state, isOver]).toEqual(['ending', 'campaigning', false]);
    finish();
    await cluster.clock.advance(SOON_MS);
    await steps;
    expect([first.state, second.state, isOver]).toEqual(['campaigning', 'leading', true]);
    expect(await first.elections.stepDown(ROLE)).toBe(false);
  });

  it('is replaced after its grace period if its work ignores the signal, and campaigns again when that has ended', async () => {
    const cluster = new Cluster();
    let finish = (): void => undefined;
    const first = await cluster.join(() => new Promise<void>((resolve) => (finish = resolve)));
    const second = await cluster.join();
    void first.elections.stepDown(ROLE);
    await cluster.clock.advance(10_000 + SOON_MS);
    expect([first.state, second.state]).toEqual(['overdue', 'leading']);
    expect(first.of('term-overdue')).toHaveLength(1);
    await second.withdraw();
    await cluster.clock.advance(MINUTE_MS);
    expect(first.state).toBe('overdue');
    finish();
    await cluster.clock.advance(SOON_MS);
    expect([first.state, first.terms.length]).toEqual(['leading', 2]);
  });

  it('waits longer each time when its work ends at once or fails', async () => {
    const cluster = new Cluster();
    const { clock } = cluster;
    const first = await cluster.join(() => Promise.reject(new Error('no feed')));
    await clock.advance(10 * MINUTE_MS);
    const pauses = first.of('term-ended').map(({ pauseMs }) => pauseMs);
    expect(pauses[0]).toBeLessThanOrEqual(2_000);
    expect(pauses[3]).toBeGreaterThanOrEqual(8_000);
    expect(pauses.at(-1)).toBeGreaterThanOrEqual(30_000);
    expect(first.of('term-ended')[0]?.cause).toEqual(new Error('no feed'));
  });

  it('is replaced when it is cut off, and all campaign again after a quarter of an hour without a store', async () => {
    const cluster = new Cluster();
    const first = await cluster.join();
    const second = await cluster.join();
    first.isCutOff = true;
    await cluster.clock.advance(15_000 + SOON_MS);
    expect([first.state, second.state]).toEqual(['campaigning', 'leading']);
    expect(first.terms[0]?.state.kind).toBe('lease-lost');
    second.isCutOff = true;
    await cluster.clock.advance(15 * MINUTE_MS);
    expect([first.state, second.state]).toEqual(['campaigning', 'campaigning']);
    first.isCutOff = false;
    await cluster.clock.advance(SOON_MS);
    expect([first.state, first.terms.length]).toEqual(['leading', 2]);
    first.isCutOff = true;
    second.isCutOff = false;
    await cluster.clock.advance(15_000 + SOON_MS);
    expect([first.state, second.state]).toEqual(['campaigning', 'leading']);
    const tokens = [first.terms[0], second.terms[0], first.terms[1], second.terms[1]].map(
      (one) => one?.token,
    );
    expect(tokens).toEqual([...tokens].sort((a = 0, b = 0) => a - b));
    expect(new Set(tokens).size).toBe(4);
  });

  it('leaves nothing behind when its process stops, and lets the next one lead at once', async () => {
    const cluster = new Cluster();
    const first = await cluster.join();
    const second = await cluster.join();
    const closed = first.elections.close();
    await cluster.clock.advance(500);
    await closed;
    expect([first.elections.roles, second.state]).toEqual([[], 'leading']);
    await second.elections.close();
    await cluster.clock.advance(MINUTE_MS);
    expect(cluster.clock.armed).toBe(0);
    expect([first.terms.length, second.terms.length]).toEqual([1, 1]);
  });

  it('has one work for each role', async () => {
    const { elections } = await new Cluster().join();
    expect(() => elections.lead(ROLE, untilAborted)).toThrow(/candidate for "price-feed" already/);
  });
});

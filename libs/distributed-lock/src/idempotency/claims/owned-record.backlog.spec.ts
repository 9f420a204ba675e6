import { lockBench, ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { after, connectionRefused } from '../../../test/scripted-store.js';
import { warningsIn } from '../../../test/spied-warnings.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { Attempt } from '../options/idempotency-options.js';

const LEASE_MS = 3_000;
const TEN_MINUTES_MS = 600_000;
const CALLS = 100;
const keys = Array.from({ length: CALLS }, (_, i) => `order:${i}`);

/** Serves one command at a time, each in 100 ms. So the backlog of all calls lasts longer than three leases. */
function oneConnection(clock: ManualClock) {
  let last: Promise<unknown> = Promise.resolve();
  return <T>(command: () => Promise<T>): Promise<T> =>
    (last = last.then(() => after(clock, 100, command))) as Promise<T>;
}

/** On a manual clock. `test/guarantees/locks/load/renewals.full.spec.ts` covers the real stores. */
function setUp(leaseMs = LEASE_MS) {
  const clock = new ManualClock();
  const store = Object.assign(memoryIdempotencyStore({ clock }), { claimsAtOnce: 2 });
  const journal = store.journal!;
  const forward = { settle: store.settle.bind(store), put: journal.put.bind(journal) };
  const [settle, renew, put] = [
    jest.spyOn(store, 'settle'),
    jest.spyOn(store, 'renew'),
    jest.spyOn(journal, 'put'),
  ];
  const service = new IdempotencyService({
    store,
    namespace: 'shop',
    clock,
    defaults: { leaseMs, waitMs: 0 },
  });
  const slowly = oneConnection(clock);
  const slowDown = () => {
    settle.mockImplementation((...args) => slowly(() => forward.settle(...args)));
    put.mockImplementation((...args) => slowly(() => forward.put(...args)));
  };
  const stateOf = async (key: string) => (await service.inspect(key))?.state;
  return { clock, service, forward, settle, renew, put, slowDown, stateOf };
}

describe('a record whose result is not confirmed', () => {
  async function unconfirmedResult() {
    const bench = setUp(30_000);
    bench.settle.mockImplementation(connectionRefused);
    const call = bench.service.runOnce('order', {}, () => 'placed');
    await bench.clock.advance(3_000);
    expect(await call).toBe('placed');
    return bench;
  }

  it('is renewed until the store has the result', async () => {
    const { clock, forward, settle, renew, stateOf } = await unconfirmedResult();
    await clock.advance(90_000);
    expect(await stateOf('order')).toBe('running');
    settle.mockImplementation(forward.settle);
    await clock.advance(2_000);
    renew.mockClear();
    await clock.advance(90_000);
    expect(await stateOf('order')).toBe('done');
    expect(renew).not.toHaveBeenCalled();
  });

  it('is renewed for ten minutes at most, also after failed renewals', async () => {
    const { clock, renew, stateOf } = await unconfirmedResult();
    renew.mockImplementationOnce(connectionRefused).mockImplementationOnce(connectionRefused);
    await clock.advance(TEN_MINUTES_MS);
    expect(await stateOf('order')).toBe('running');
    await clock.advance(30_000);
    expect(await stateOf('order')).toBe('lapsed');
  });

  it('leaves no timer after close(), even if its work ends later', async () => {
    const { clock, service, renew } = await unconfirmedResult();
    const late = outcomeOf(
      service.runOnce('late', {}, () => after(clock, 4_000, () => Promise.resolve('late'))),
    );
    await clock.advance(1);
    await Promise.all([service.close({ graceMs: 0 }), late, clock.advance(6_500)]);
    expect(clock.armed).toBe(0);
    expect(renew).not.toHaveBeenCalled();
  });
});

describe('the release of a failed attempt', () => {
  it('is given up after one lease if a thousand others wait for the store', async () => {
    const { clock, service, forward, settle, stateOf } = setUp();
    const fail = (key: string) =>
      outcomeOf(service.runOnce(key, {}, () => Promise.reject(new Error('boom'))));
    settle.mockImplementation(connectionRefused);
    for (let i = 0; i <= 1_000; i += 1) void fail(`order:${i}`);
    await clock.advance(0);
    clock.block(2 * LEASE_MS);
    await clock.advance(0);
    settle.mockImplementation(forward.settle);
    await clock.advance(5_000);
    expect([await stateOf('order:999'), await stateOf('order:1000')]).toEqual(['absent', 'lapsed']);
  });
});

describe('a shutdown with queued results', () => {
  /** Twenty of the results are stored when the shutdown begins. */
  async function closeAfterBurst(graceMs: number) {
    const bench = setUp();
    const { clock, service } = bench;
    const warnings = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    const events = new Set<string>();
    service.subscribe(({ type }) => void events.add(type));
    bench.slowDown();
    await Promise.all([...keys.map((key) => service.runOnce(key, {}, () => key)), clock.advance(2_050)]);
    const startedAtMs = clock.monotonicMs();
    const closed = service.close({ graceMs }).then(() => ({
      tookMs: clock.monotonicMs() - startedAtMs,
      dropped: warningsIn(warnings, 'RESULT_UNCONFIRMED').length,
    }));
    return { ...bench, events, finish: () => clock.advance(60_000).then(() => closed) };
  }
  afterEach(() => jest.restoreAllMocks());

  it('stores all while the store responds, and reports no outage', async () => {
    const { finish, events } = await closeAfterBurst(60_000);
    expect(await finish()).toEqual({ tookMs: 7_950, dropped: 0 });
    expect(events).not.toContain('store-unanswered');
  });

  it('ends with its grace period', async () => {
    const { finish } = await closeAfterBurst(3_500);
    expect(await finish()).toEqual({ tookMs: 3_500, dropped: 45 });
  });

  it('ends one second after the last response', async () => {
    const { finish, settle } = await closeAfterBurst(60_000);
    settle.mockImplementation(connectionRefused); // Two commands are in flight, and end within 150 ms.
    expect(await finish()).toEqual({ tookMs: 1_150, dropped: 78 });
  });
});

describe('a backlog on a slow store', () => {
  it('sends each result once, keeps its record meanwhile, and delays no caller beyond two seconds', async () => {
    const { clock, service, settle, slowDown, stateOf } = setUp();
    slowDown();
    const calls = Promise.all(keys.map((key) => service.runOnce(key, {}, () => key)));
    await clock.advance(2_100);
    expect(await calls).toEqual(keys);
    await clock.advance(2 * LEASE_MS);
    expect(new Set(await Promise.all(keys.map(stateOf)))).toEqual(new Set(['done', 'running']));
    await clock.advance(LEASE_MS);
    expect(new Set(await Promise.all(keys.map(stateOf)))).toEqual(new Set(['done']));
    expect(settle).toHaveBeenCalledTimes(CALLS);
  });

  it('sends each release once, and fails no call whose lock expires in the queue', async () => {
    const { clock, store, locks } = lockBench();
    const slowly = oneConnection(clock);
    Object.assign(store, { triesAtOnce: 2 }).onRelease = (_, forward) => slowly(forward);
    const calls = Promise.all(keys.map((key) => locks.withLock(key, { ttlMs: LEASE_MS }, () => key)));
    await clock.advance(4 * LEASE_MS);
    expect(await calls).toEqual(keys);
    expect(store.releases).toHaveLength(CALLS);
  });

  it('fails no step', async () => {
    const { clock, service, slowDown } = setUp();
    slowDown();
    const pay = (attempt: Attempt) => attempt.step('charge', 5, () => 'paid', { onUnknown: 'reject' });
    const calls = Promise.all(keys.map((key) => outcomeOf(service.runOnce(key, {}, pay))));
    await clock.advance(60_000);
    expect(await calls).toEqual(keys.map(() => 'paid'));
  });

  it('does not make the request of a step look older than it is, by more than one timeout', async () => {
    const { clock, service, put, slowDown } = setUp();
    slowDown();
    const storedAgeMs = (stepKey: string) => {
      const bodies = put.mock.calls.map(([, { body }]) => body).filter((body) => body.includes(stepKey));
      return clock.wallMs() - Number(/"lastSentAtMs":(\d+)/.exec(bodies.at(-1)!)![1]);
    };
    const pay = (attempt: Attempt) =>
      attempt.step('charge', 5, (_, stepKey) => storedAgeMs(stepKey), { onUnknown: () => 'rerun' });
    const ages = Promise.all(keys.map((key) => service.runOnce(key, {}, pay)));
    await clock.advance(90_000);
    expect(Math.max(...(await ages))).toBeLessThanOrEqual(LEASE_MS / 3);
  });
});

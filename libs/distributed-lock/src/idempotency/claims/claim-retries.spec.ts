import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { after, connectionRefused, noResponse } from '../../../test/scripted-store.js';
import { markUnsent } from '../../core/index.js';
import type { LockServiceOptions } from '../../locks/index.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { IdempotencyDefaults, RunOnceOptions } from '../options/idempotency-options.js';

type Script = (forward: () => Promise<unknown>, command: string) => Promise<unknown>;

const disconnected = (): Promise<never> => Promise.reject(markUnsent(new Error('not connected')));

function setUp(lockOptions: Partial<LockServiceOptions> = {}, defaults?: IdempotencyDefaults) {
  const { clock, locks } = lockBench(lockOptions);
  const healthy = memoryIdempotencyStore({ clock });
  const network: { script: Script } = { script: (forward) => forward() };
  const store = new Proxy(healthy, {
    get: (_, name: string): unknown => {
      const member = Reflect.get(healthy, name) as (...args: unknown[]) => Promise<unknown>;
      if (typeof member !== 'function') return member;
      if (!['claim', 'read', 'settle', 'renew'].includes(name)) return member.bind(healthy);
      return (...args: unknown[]) => network.script(() => member.apply(healthy, args), name);
    },
  });
  const service = new IdempotencyService({ store, clock, locks, defaults });
  const work = jest.fn((): unknown => 'paid');
  const pay = (key: string, options: RunOnceOptions<unknown> = {}) =>
    outcomeOf(service.runOnce(key, { onCrash: 'reject', ...options }, work));
  const outage = (forMs: number, trouble: () => Promise<never>): void => {
    const untilMs = clock.monotonicMs() + forMs;
    network.script = (forward) => (clock.monotonicMs() < untilMs ? trouble() : forward());
  };
  return { clock, service, network, work, pay, outage };
}

describe.each([
  ['hangs', noResponse],
  ['rejects', connectionRefused],
] as const)('while the record store %s', (_, trouble) => {
  it.each([{}, { waitMs: 0 }])('a call with %j waits for it, and then runs', async (options) => {
    const { clock, pay, outage } = setUp();
    outage(12_000, trouble);
    const call = pay('a', options);
    await clock.advance(25_000);
    expect(await call).toBe('paid');
  });

  it('ten calls with one key run once, and all get the result', async () => {
    const { clock, work, pay, outage } = setUp();
    outage(12_000, trouble);
    const calls = Array.from({ length: 10 }, () => pay('a'));
    await clock.advance(25_000);
    expect(await Promise.all(calls)).toEqual(Array(10).fill('paid'));
    expect(work).toHaveBeenCalledTimes(1);
  });

  it('a duplicate that is already waiting outlasts its waitMs, and gets the result', async () => {
    const { clock, work, pay, outage } = setUp();
    work.mockImplementation(() => after(clock, 2_000, () => Promise.resolve('paid')));
    const calls = [pay('a'), pay('a')];
    await clock.advance(1_000);
    outage(12_000, trouble);
    await clock.advance(25_000);
    expect(await Promise.all(calls)).toEqual(['paid', 'paid']);
    expect(work).toHaveBeenCalledTimes(1);
  });
});

describe('the error of a call that has waited for the store in vain', () => {
  const failsWith = (reason: string) => () => Promise.reject(new Error(reason));
  const atLimit = failsWith('too many sessions');

  it.each([
    ['after a timeout', noResponse, atLimit],
    ['after a dropped connection', failsWith('connection closed'), atLimit],
    ['before a timeout', atLimit, noResponse],
  ])('names the reason that the store gave %s', async (_, first, later) => {
    const { clock, pay, outage } = setUp();
    outage(Infinity, first);
    const call = pay('a');
    await clock.advance(7_000);
    outage(Infinity, later);
    await clock.advance(30_000);
    expect(await call).toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
      message: expect.stringContaining('too many sessions'),
      cause: { message: 'too many sessions' },
    });
  });
});

describe('the outageWaitMs of an idempotent call', () => {
  it.each<[string, Partial<LockServiceOptions>, IdempotencyDefaults, RunOnceOptions<unknown>, number]>([
    ['leaves it to waitMs under a manual clock', { defaults: { outageWaitMs: undefined } }, {}, {}, 10_000],
    ['comes from the defaults of the locks', { defaults: { outageWaitMs: 12_000 } }, {}, {}, 12_000],
    [
      'comes from its own defaults first',
      { defaults: { outageWaitMs: 12_000 } },
      { outageWaitMs: 14_000 },
      {},
      14_000,
    ],
    ['comes from the call first', {}, { outageWaitMs: 14_000 }, { outageWaitMs: 16_000 }, 16_000],
    ['never shortens waitMs', {}, {}, { outageWaitMs: 1_000 }, 10_000],
  ])('%s', async (_, lockOptions, defaults, options, limitMs) => {
    const { clock, pay, outage } = setUp(lockOptions, defaults);
    outage(Infinity, disconnected);
    const call = pay('a', options).then((error) => ({ error, atMs: clock.monotonicMs() }));
    await clock.advance(30_000);
    expect(await call).toMatchObject({ error: { code: 'STORE_UNAVAILABLE', outcome: 'not-started' } });
    expect((await call).atMs).toBeCloseTo(limitMs);
  });

  it('does not apply to a purge', async () => {
    const { locks, store, clock } = lockBench();
    store.onAcquire = connectionRefused;
    const service = new IdempotencyService({ store: memoryIdempotencyStore({ clock }), clock, locks });
    expect(await outcomeOf(service.purge(locks))).toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('ends with a signal, and with a shutdown', async () => {
    const { clock, service, pay, outage } = setUp();
    outage(Infinity, disconnected);
    const aborter = new AbortController();
    const start = (name: string, signal?: AbortSignal): Promise<unknown[]> =>
      Promise.all(Array.from({ length: 50 }, (_, i) => pay(`${name}:${i}`, { signal })));
    const [aborted, closed] = [start('a', aborter.signal), start('b')];
    await clock.advance(11_000);
    aborter.abort();
    expect(await aborted).toMatchObject(Array(50).fill({ outcome: 'not-started' }));
    const closing = service.close({ graceMs: 1_000 });
    await clock.advance(1_000);
    expect(await closed).toMatchObject(Array(50).fill({ outcome: 'not-started' }));
    await closing;
  });
});

describe('many idempotent calls that wait for the store', () => {
  it('have at most 32 claims in flight when it returns, and do not wait for the work of others', async () => {
    const { clock, network, work, pay, outage } = setUp();
    const [storeResponds, workEnds] = [gate(), gate<string>()];
    work.mockImplementation(() => workEnds.passed);
    outage(Infinity, disconnected);
    const calls = Array.from({ length: 2_000 }, (_, i) => pay(`key:${i}`));
    await clock.advance(100);
    let [inFlight, most] = [0, 0];
    network.script = async (forward, command) => {
      if (command !== 'claim') return forward();
      most = Math.max(most, (inFlight += 1));
      await storeResponds.passed;
      inFlight -= 1;
      return forward();
    };
    await clock.advance(1_000);
    storeResponds.open();
    await settled();
    expect([most, work.mock.calls.length]).toEqual([32, 2_000]);
    workEnds.open('paid');
    expect(await Promise.all(calls)).toEqual(Array(2_000).fill('paid'));
  });

  it('do not run after their signal has aborted, although the store has just returned', async () => {
    const { clock, pay, outage } = setUp();
    outage(Infinity, disconnected);
    const aborter = new AbortController();
    const calls = Array.from({ length: 100 }, (_, i) => pay(`key:${i}`, { signal: aborter.signal }));
    await clock.advance(1_000);
    outage(0, disconnected);
    aborter.abort();
    expect(await Promise.all(calls)).toMatchObject(Array(100).fill({ outcome: 'not-started' }));
  });

  it('are limited to 10 000, and a further one fails at once and says why', async () => {
    const { pay, outage } = setUp();
    outage(Infinity, disconnected);
    for (let i = 0; i < 10_000; i += 1) void pay(`key:${i}`, { waitMs: 0 });
    await settled();
    expect(await pay('further', { waitMs: 0 })).toMatchObject({
      code: 'STORE_UNAVAILABLE',
      message: expect.stringContaining('10000 calls are already waiting') as string,
    });
  });
});

describe('a claim that this process has abandoned, and that arrives after its undo', () => {
  const NO_WAIT = { waitMs: 0, outageWaitMs: 0 };

  async function withAbandonedClaim() {
    const bench = setUp();
    let deliver!: () => Promise<unknown>;
    bench.network.script = (forward, command) => {
      if (command !== 'claim') return forward();
      deliver = forward;
      return connectionRefused();
    };
    expect(await bench.pay('a', NO_WAIT)).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    await settled();
    bench.network.script = (forward) => forward();
    return { ...bench, deliver };
  }

  it('is not taken for a call in progress', async () => {
    const { pay, deliver } = await withAbandonedClaim();
    await deliver();
    expect(await pay('a', NO_WAIT)).toBe('paid');
  });

  it('does not hide a call that really is in progress', async () => {
    const { work, pay } = await withAbandonedClaim();
    work.mockImplementation(noResponse);
    void pay('a', NO_WAIT);
    await settled();
    expect(await pay('a', NO_WAIT)).toMatchObject({ code: 'IDEMPOTENCY_IN_PROGRESS' });
    expect(work).toHaveBeenCalledTimes(1);
  });
});

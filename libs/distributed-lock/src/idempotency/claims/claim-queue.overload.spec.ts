import { ManualClock } from '../../../test/lock-bench.js';
import { after } from '../../../test/scripted-store.js';
import { markUnsent } from '../../core/index.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';

const LEASE_MS = 3_000;
const hang = () => new Promise<never>(() => undefined);

/** On a manual clock. `test/guarantees/idempotency/stalls.full.spec.ts` covers the real stores. */
function setUp(claimsAtOnce?: number) {
  const clock = new ManualClock();
  const store = Object.assign(memoryIdempotencyStore({ clock }), { claimsAtOnce });
  const forward = store.claim.bind(store);
  const claim = jest.spyOn(store, 'claim');
  const settle = jest.spyOn(store, 'settle');
  const service = new IdempotencyService({ store, clock, defaults: { leaseMs: LEASE_MS, waitMs: 0 } });
  const pay = (key: string, waitMs = 0) =>
    service
      .runOnce(key, { onCrash: 'reject', waitMs }, () => 'paid')
      .catch(({ code }: { code: string }) => code);
  const payMany = (count: number, waitMs = 0) =>
    Promise.all(Array.from({ length: count }, (_, i) => pay(`k${i}`, waitMs)));
  const undos = () => settle.mock.calls.filter(([, , { kind }]) => kind === 'freed');
  const delayClaims = (delayMs: number) =>
    claim.mockImplementation((...args) => after(clock, delayMs, () => forward(...args)));
  return { clock, store, service, claim, forward, pay, payMany, undos, delayClaims };
}

describe('more claims than the store takes at once', () => {
  it('wait for longer than their timeout and their lease while the store makes progress', async () => {
    const { clock, claim, payMany, undos, delayClaims } = setUp(2);
    delayClaims(600);
    const results = payMany(20);
    await clock.advance(1);
    expect(claim).toHaveBeenCalledTimes(2);
    await clock.advance(6_000);
    expect(await results).toEqual(Array(20).fill('paid'));
    expect(undos()).toEqual([]);
  });

  it('are undone only if they were sent', async () => {
    const { clock, claim, payMany, undos } = setUp(2);
    claim.mockImplementation(hang);
    const results = payMany(20);
    await clock.advance(LEASE_MS);
    expect(await results).toEqual(Array(20).fill('STORE_UNAVAILABLE'));
    expect(claim).toHaveBeenCalledTimes(2);
    expect(new Set(undos().map(([id]) => id))).toEqual(new Set(claim.mock.calls.map(([{ id }]) => id)));
  });

  it('do not wait behind the duplicates of a blocked key, which all fail after one timeout', async () => {
    const { clock, claim, pay } = setUp(2);
    claim.mockImplementationOnce(hang);
    const duplicates = Promise.all(Array.from({ length: 10 }, () => pay('blocked')));
    expect(await pay('other')).toBe('paid');
    await clock.advance(LEASE_MS / 3 + 1);
    expect(await duplicates).toEqual(Array(10).fill('STORE_UNAVAILABLE'));
    expect(claim).toHaveBeenCalledTimes(2);
  });

  it('are still sent if the duplicate before them has failed at once', async () => {
    const { clock, claim, pay } = setUp(2);
    claim.mockRejectedValueOnce(markUnsent(new Error('not connected')));
    const duplicates = Promise.all([pay('k'), pay('k')]);
    await clock.advance(0);
    expect(await duplicates).toEqual(['STORE_UNAVAILABLE', 'paid']);
  });

  it('poll with half of that limit while they wait as duplicates', async () => {
    const { clock, store, claim, payMany } = setUp(4);
    claim.mockResolvedValue({ kind: 'running', retryAfterMs: LEASE_MS });
    const read = jest.spyOn(store, 'read').mockImplementation(hang);
    const results = payMany(20, 500);
    await clock.advance(LEASE_MS);
    expect(await results).toEqual(Array(20).fill('IDEMPOTENCY_IN_PROGRESS'));
    expect(read).toHaveBeenCalledTimes(2);
  });

  it('leave the queue when the grace period of a shutdown ends', async () => {
    const { clock, service, claim, pay } = setUp(1);
    claim.mockImplementation(hang);
    void pay('sent');
    const queued = pay('queued');
    void service.close({ graceMs: 100 });
    await clock.advance(200);
    expect(await queued).toBe('SHUTTING_DOWN');
    expect(claim).toHaveBeenCalledTimes(1);
  });
});

describe('a failed claim', () => {
  it('is not undone if the store proves that it was not sent', async () => {
    const { clock, claim, pay, undos } = setUp();
    claim.mockRejectedValueOnce(markUnsent(new Error('not connected')));
    expect(await pay('k')).toBe('STORE_UNAVAILABLE');
    await clock.advance(LEASE_MS);
    expect(undos()).toEqual([]);
  });

  it('causes background traffic for one lease at most', async () => {
    const { clock, claim, pay, undos } = setUp();
    claim.mockRejectedValueOnce(new Error('ECONNRESET'));
    await pay('k');
    await clock.advance(LEASE_MS);
    const sent = undos().length;
    expect(sent).toBeGreaterThan(1);
    await clock.advance(600_000);
    expect(undos()).toHaveLength(sent);
  });

  it.each([
    ['proves that it was not sent', markUnsent(new Error('not connected')), false],
    ['loses its connection', new Error('ECONNRESET'), true],
  ])('is undone after its timeout, until the driver %s (goes on: %s)', async (_, error, goesOn) => {
    const { clock, store, claim, pay } = setUp();
    let undos = 0;
    jest.spyOn(store, 'settle').mockImplementation(() => ((undos += 1), Promise.resolve('refused')));
    claim.mockImplementationOnce(() => after(clock, LEASE_MS / 2, () => Promise.reject(error)));
    void pay('k');
    await clock.advance(LEASE_MS / 2 + 100);
    const untilFailure = undos;
    await clock.advance(LEASE_MS);
    expect([untilFailure > 0, undos > untilFailure]).toEqual([true, goesOn]);
  });

  it('causes none once a retry has completed the record', async () => {
    const { clock, claim, pay, undos } = setUp();
    claim.mockRejectedValueOnce(new Error('ECONNRESET'));
    const result = pay('k', 1_000);
    await clock.advance(LEASE_MS);
    expect(await result).toBe('paid');
    expect(undos()).toHaveLength(1);
  });

  it('does not look like a crash to its own process if it arrives after that lease', async () => {
    const { clock, claim, forward, pay } = setUp();
    claim.mockRejectedValueOnce(new Error('ECONNRESET'));
    await pay('k');
    await clock.advance(2 * LEASE_MS);
    expect(await forward(...claim.mock.calls[0]!)).toMatchObject({ kind: 'claimed' });
    await clock.advance(2 * LEASE_MS);
    expect(await pay('k')).toBe('paid');
  });
});

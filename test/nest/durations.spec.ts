// The methods that take a duration in their own options. test/types/durations.types.ts has the types.
import {
  IdempotencyService,
  LeaderElection,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

const hang = () => new Promise<void>(() => undefined);

function setUp() {
  const clock = new ManualClock();
  const locks = new LockService({ stores: { default: memoryStore({ clock }) }, clock });
  const store = memoryIdempotencyStore({ clock });
  return { clock, locks, store, calls: new IdempotencyService({ store, clock }) };
}

/** Whether the promise is settled just before and just after two seconds. */
async function aroundTwoSeconds(clock: ManualClock, promise: Promise<unknown>) {
  let isSettled = false;
  void promise.then(() => (isSettled = true));
  await clock.advance(1_900);
  const before = isSettled;
  await clock.advance(200);
  return [before, isSettled];
}

describe("the duration '2s' lasts two seconds", () => {
  it('as the grace period of a leader', async () => {
    const { clock, locks } = setUp();
    const withdraw = new LeaderElection(locks).lead('prices', hang, { graceMs: '2s' });
    await clock.advance(1_000);
    expect(await aroundTwoSeconds(clock, withdraw())).toEqual([false, true]);
  });

  it('as the grace period of close()', async () => {
    const { clock, calls } = setUp();
    calls.runOnce('payment:1', {}, hang).catch(() => undefined);
    await clock.advance(10);
    expect(await aroundTwoSeconds(clock, calls.close({ graceMs: '2s' }))).toEqual([false, true]);
  });

  it('as the pause of a purge', async () => {
    const { clock, locks, store, calls } = setUp();
    jest.spyOn(store, 'purge').mockResolvedValueOnce(5).mockResolvedValue(0);
    const purging = calls.purge(locks, { batchSize: 5, pauseMs: '2s' });
    expect(await aroundTwoSeconds(clock, purging)).toEqual([false, true]);
  });
});

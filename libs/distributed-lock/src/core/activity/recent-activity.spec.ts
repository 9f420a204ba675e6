import { ManualClock } from '../../../test/lock-bench.js';
import { memoryStore } from '../../stores/memory/index.js';
import { LockService } from '../../locks/index.js';
import type { LockStore, ProcessReport } from '../store/store.js';
import type { RecentActivity } from './recent-activity.js';

const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;

/** Several processes with one store, and the reports that they publish in its process registry. */
function processes() {
  const clock = new ManualClock();
  const store: LockStore = memoryStore({ clock });
  const posted: ProcessReport[] = [];
  const post = store.board?.post.bind(store.board);
  if (store.board) store.board.post = (report, timeoutMs) => (posted.push(report), post!(report, timeoutMs));
  const start = (name: string, namespace = 'shop') =>
    new LockService({ name, namespace, stores: { default: store }, clock });
  const pastFor = async (locks: LockService): Promise<RecentActivity | undefined> =>
    (await locks.runtime.inspector.snapshot())?.past;
  return { clock, posted, start, pastFor };
}

describe('The reported activity of the last day', () => {
  it('is empty while nothing happens, however many locks are acquired', async () => {
    const { clock, posted, start } = processes();
    const one = start('billing-1');
    for (let i = 0; i < 20; i += 1) {
      await one.withLock(`invoice:${i}`, () => clock.advance(100));
      await clock.advance(100);
    }
    await clock.advance(MINUTE_MS);
    expect(posted).toEqual([]);
  });

  it('names the holder and reason of a forced release for a day, and only within its namespace', async () => {
    const { clock, start, pastFor } = processes();
    const [one, other, stranger] = [start('billing-1'), start('billing-2'), start('orders-1', 'orders')];
    const { token } = await one.acquire('invoice:42', { ttlMs: 2 * DAY_MS, maxHoldMs: 2 * DAY_MS });
    await clock.advance(5_000);
    expect((await other.runtime.inspector.snapshot())?.held).toHaveLength(1);
    await other.forceRelease('invoice:42', { token, reason: 'it hangs' });
    expect((await other.runtime.inspector.snapshot())?.held).toEqual([]); // although its holder still reports it
    await clock.advance(2_000);
    const taken = { key: 'invoice:42', token, holder: 'billing-1', reason: 'it hangs' };
    expect(await pastFor(one)).toMatchObject({ taken: [{ ...taken, agoMs: 2_000 }] });
    expect((await one.runtime.inspector.snapshot())?.held).toEqual([]);
    expect(await pastFor(stranger)).toMatchObject({ taken: [] });
    await clock.advance(DAY_MS - MINUTE_MS);
    expect(await pastFor(one)).toMatchObject({ taken: [taken] });
    await clock.advance(MINUTE_MS);
    expect(await pastFor(one)).toMatchObject({ taken: [] });
  });

  it('sums how long callers have waited for a key in the last 15 minutes', async () => {
    const { clock, start, pastFor } = processes();
    const [one, other] = [start('billing-1'), start('billing-2')];
    const lease = await one.acquire('invoice:42');
    const waits = [one, other].map((locks) =>
      locks.acquire('invoice:42', { waitMs: 3_000 }).catch(() => null),
    );
    await clock.advance(3_000);
    await Promise.all(waits);
    await lease.release();
    await clock.advance(2_000);
    expect((await pastFor(one))?.waits.sums).toEqual([['invoice:42', 6_000]]);
    await clock.advance(15 * MINUTE_MS);
    expect((await pastFor(one))?.waits).toEqual({ sums: [], total: 0, sinceMs: 0 });
  });

  it('lists timeouts without a gap while a client retries every four minutes', async () => {
    const { clock, start, pastFor } = processes();
    const [one, other] = [start('billing-1'), start('billing-2')];
    const { token } = await one.acquire('invoice:42', { maxHoldMs: DAY_MS });
    await clock.advance(MINUTE_MS);
    const known: unknown[] = [];
    for (let minute = 0; minute < 20; minute += 1) {
      const wait = minute % 4 === 0 && other.acquire('invoice:42', { waitMs: 3_000 }).catch(() => null);
      await clock.advance(5_000);
      await wait;
      known.push((await pastFor(one))?.timeouts.sums[0]?.[0]);
      await clock.advance(MINUTE_MS - 5_000);
    }
    expect(new Set(known)).toEqual(new Set([`${token} invoice:42`]));
    await clock.advance(15 * MINUTE_MS);
    expect((await pastFor(one))?.timeouts.total).toBe(0);
  });

  it('counts the replays of all processes, and none older than a day', async () => {
    const { clock, start, pastFor } = processes();
    const [one, other] = [start('billing-1'), start('billing-2')];
    one.runtime.inspector.mainActivity.noteRepeat('Payouts.send');
    await clock.advance(DAY_MS / 2);
    for (const locks of [one, other, other]) locks.runtime.inspector.mainActivity.noteRepeat('Payouts.send');
    await clock.advance(2_000);
    expect((await pastFor(one))?.repeats).toMatchObject({ sums: [['Payouts.send', 4]], total: 4 });
    await clock.advance(DAY_MS / 2);
    one.runtime.inspector.mainActivity.noteRepeat('Payouts.send');
    await clock.advance(2_000);
    expect((await pastFor(one))?.repeats.total).toBe(4);
    await clock.advance(DAY_MS);
    expect((await pastFor(one))?.repeats.total).toBe(0);
  });

  it('stays bounded, whatever happens', async () => {
    const { clock, posted, start, pastFor } = processes();
    const one = start('billing-1');
    const subject = { template: 'invoice:<id>', store: 'default' };
    for (let i = 0; i < 10_000; i += 1) {
      const key = `invoice:${i}`;
      one.runtime.inspector.mainActivity.noteRepeat(`Call${i}`);
      one.events.emit({ ...subject, key, type: 'gave-up', waitedMs: 100 + i });
      const late = { token: i, entity: 'Invoice', late: 'billing-1', heldMs: 5, successor: null };
      one.events.emit({ ...subject, key, type: 'stale-write-refused', ...late });
    }
    await clock.advance(1_000);
    expect(posted).toHaveLength(1);
    expect(posted[0]?.text.length).toBeLessThan(2_000);
    const past = await pastFor(one);
    expect(past).toMatchObject({ refused: { total: 10_000 }, repeats: { total: 10_000 } });
    expect(past?.waits.sums[0]).toEqual(['invoice:9999', 10_099]);
    expect(past?.lateWrites.map(({ token }) => token)).toEqual([9_999, 9_998, 9_997, 9_996, 9_995]);
  });

  it('includes the usual hold time of each lock', async () => {
    const { clock, start } = processes();
    const one = start('billing-1');
    for (const ms of [100, 5_000, 300]) await one.withLock(`invoice:${ms}`, () => clock.advance(ms));
    await one.acquire('invoice:42');
    expect(one.overview().held).toMatchObject([{ key: 'invoice:42', usualMs: 300 }]);
    await one.acquire('payout:42');
    expect(one.overview().held.map(({ usualMs }) => usualMs)).toEqual([300, undefined]);
  });
});

import { ManualClock } from '../../../test/lock-bench.js';
import { memoryStore } from '../../stores/memory/index.js';
import { LockConfigInvalidError } from '../errors/errors.js';
import { LockService } from '../../locks/index.js';
import type { ProcessRegistry } from '../store/store.js';

/** Two processes with one slow store, whose process registry may be unavailable. */
function processes() {
  const clock = new ManualClock();
  const store = memoryStore({ clock });
  const slow = { responseMs: 0, board: undefined as Error | undefined, posts: 0 };
  const pause = () => new Promise<void>((resolve) => void clock.schedule(slow.responseMs, resolve));
  const { board, tryAcquire } = { board: store.board!, tryAcquire: store.tryAcquire.bind(store) };
  store.tryAcquire = (claim, timeoutMs) => pause().then(() => tryAcquire(claim, timeoutMs));
  const post: ProcessRegistry['post'] = async (report, timeoutMs) => {
    slow.posts += 1;
    if (slow.board) throw slow.board;
    await pause();
    await board.post(report, timeoutMs);
  };
  const start = (name: string) =>
    new LockService({
      name,
      stores: { default: Object.assign(store, { board: { ...board, post } }) },
      clock,
    });
  const [one, other] = [start('billing-1'), start('billing-2')];
  const reported = async () => (await other.runtime.inspector.snapshot())?.held.map(({ key }) => key);
  return { clock, slow, one, other, reported, store };
}

describe('A process reports a lock', () => {
  it('that its store took more than a second to grant', async () => {
    const { clock, slow, one, reported } = processes();
    slow.responseMs = 1_500;
    const taken = one.acquire('invoice:42');
    await clock.advance(1_500);
    await taken;
    await clock.advance(4_000);
    expect(await reported()).toEqual(['invoice:42']);
  });

  it('that it acquired while it was publishing another report', async () => {
    const { clock, slow, one, reported } = processes();
    const first = await Promise.all([one.acquire('invoice:42'), clock.advance(0)]);
    await clock.advance(1_900);
    await first[0].release();
    slow.responseMs = 500;
    await clock.advance(200); // it reports that it no longer holds anything
    slow.responseMs = 0;
    await Promise.all([one.acquire('invoice:43'), clock.advance(0)]);
    await clock.advance(3_000);
    expect(await reported()).toEqual(['invoice:43']);
  });

  it('as soon as the store recovers, however long it was unavailable', async () => {
    const { clock, slow, one, reported } = processes();
    await Promise.all([one.acquire('invoice:42', { ttlMs: 3_600_000 }), clock.advance(0)]);
    slow.board = new Error('connection refused');
    await clock.advance(600_000);
    slow.board = undefined;
    await clock.advance(1_000);
    expect(await reported()).toEqual(['invoice:42']);
  });

  it('rarely while the table for reports is missing', async () => {
    const { clock, slow, one } = processes();
    slow.board = new LockConfigInvalidError('There is no table "lock_process".');
    await Promise.all([one.acquire('invoice:42', { ttlMs: 3_600_000 }), clock.advance(0)]);
    await clock.advance(600_000);
    expect(slow.posts).toBeLessThan(12);
  });

  it('that was force-released, even if the first report of that is lost', async () => {
    const { clock, slow, one, other } = processes();
    const [{ token }] = await Promise.all([one.acquire('invoice:42'), clock.advance(0)]);
    slow.board = new Error('connection reset');
    await other.forceRelease('invoice:42', { token, reason: 'it hangs' });
    await clock.advance(1_000);
    slow.board = undefined;
    await clock.advance(2_000);
    expect((await one.runtime.inspector.snapshot())?.past.taken).toMatchObject([
      { key: 'invoice:42', reason: 'it hangs' },
    ]);
  });
});

it('A long wait is reported every ten seconds, stays listed, and is unlisted as soon as it ends', async () => {
  const { clock, slow, one, other, store } = processes();
  await Promise.all([
    store.tryAcquire({ key: one.qualify('feed'), ownerId: 'leader', ttlMs: 3_600_000 }, 1_000),
    clock.advance(0),
  ]);
  const stop = new AbortController();
  const ended = one.acquire('feed', { waitMs: Infinity, signal: stop.signal }).catch(() => undefined);
  await clock.advance(10_000);
  slow.posts = 0;
  for (let second = 0; second < 60; second += 1) {
    await clock.advance(1_000);
    expect((await other.runtime.inspector.snapshot())?.waiting).toHaveLength(1);
  }
  expect(slow.posts).toBe(6);
  stop.abort();
  await Promise.all([ended, clock.advance(1_000)]);
  expect((await other.runtime.inspector.snapshot())?.waiting).toEqual([]);
});

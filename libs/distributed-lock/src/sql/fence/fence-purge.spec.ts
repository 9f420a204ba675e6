import { type FenceBench, fenceBench } from '../../../test/fence-bench.js';
import { lockBench, settled } from '../../../test/lock-bench.js';
import type { Lease } from '../../core/index.js';
import { FenceRows, type NewOwner } from './fence-rows.js';

const HOUR_MS = 3_600_000;
const STORE = 'redis:default';
const FLOOR_KEY = `\\=${STORE}`;

const hoursAgo = (hours: number): number => (Date.now() - hours * HOUR_MS) * 1_000;

let bench: FenceBench;
let rows: FenceRows;
let isOpen: boolean;

beforeAll(async () => void (bench = await fenceBench()));
afterAll(() => bench.close());
beforeEach(async () => {
  jest.useFakeTimers({ doNotFake: ['Date', 'setImmediate', 'nextTick', 'queueMicrotask'] });
  await bench.other.query('DELETE FROM lock_fence');
  isOpen = true;
  rows = new FenceRows(bench.database, () => isOpen);
  bench.take();
});
afterEach(() => jest.useRealTimers());

const insert = (key: string, token: number, ownerId = '', storeId = STORE) =>
  bench.other.query('REPLACE INTO lock_fence VALUES (?, ?, ?, ?)', [key, storeId, token, ownerId]);
/** The floor of a store whose last purge was that many hours ago. */
const setFloor = (token: number, hours: number) => insert(FLOOR_KEY, token, `${token} ${hoursAgo(hours)}`);
async function floor() {
  const sql = 'SELECT token, owner_id AS next FROM lock_fence WHERE key = ?';
  const [row] = (await bench.other.query(sql, [FLOOR_KEY])) as [{ token: unknown; next: string }];
  return { token: Number(row.token), isUnfinished: row.next.split(' ').length > 2 };
}

const ownerOf = (owner: Partial<NewOwner>): NewOwner => ({
  ...{ qualifiedKey: 'new', storeId: STORE, token: hoursAgo(0), ownerId: 'a' },
  ...owner,
});
async function raise(owner: Partial<NewOwner> = {}): Promise<boolean> {
  const isRaised = await rows.raise(bench.session, ownerOf(owner));
  await settled();
  return isRaised;
}
async function pass(hours: number): Promise<void> {
  jest.advanceTimersByTime(hours * HOUR_MS);
  await settled();
}

describe('The purge of fences', () => {
  beforeEach(() => insert('old', hoursAgo(40)));

  it('begins with the hundredth raise of a new process', async () => {
    await setFloor(hoursAgo(36), 13);
    for (let count = 1; count < 100; count++) await raise({ qualifiedKey: `key ${count}` });
    expect(await bench.keys()).toContain('old');

    await raise();
    expect(await bench.keys()).not.toContain('old');
    expect(await floor()).toMatchObject({ isUnfinished: false });
  });

  it('reads its floor once for many raises', async () => {
    await setFloor(hoursAgo(36), 1);
    await raise();
    bench.take();

    expect([await raise({ qualifiedKey: 'next' }), bench.take().length]).toEqual([true, 1]);
  });

  it('only sets a floor of zero the first time', async () => {
    await pass(1);
    await raise();

    expect(await floor()).toEqual({ token: 0, isUnfinished: false });
    expect(await bench.keys()).toContain('old');
  });

  it('sends no statement before it is due', async () => {
    await setFloor(hoursAgo(36), 1);
    await pass(1);
    await raise();

    expect(bench.take()).toEqual([expect.stringContaining('AS floor'), expect.stringMatching(/^INSERT/)]);
  });

  it('is due if its floor has no time', async () => {
    await insert(FLOOR_KEY, hoursAgo(36));
    await pass(1);
    await raise();

    expect(await bench.keys()).toEqual([FLOOR_KEY, 'new']);
  });

  it('leaves the rows to a process that has raised the floor first', async () => {
    const token = hoursAgo(36);
    await setFloor(token, 13);
    await pass(1);
    bench.before(/^UPDATE/, () => insert(FLOOR_KEY, token, `${token} ${hoursAgo(0)} ${token}`));
    await raise();

    expect(await bench.keys()).toContain('old');
    expect(await floor()).toEqual({ token, isUnfinished: true });
  });

  it('keeps a floor that another process has raised since it was read', async () => {
    const token = hoursAgo(36);
    await setFloor(token, 13);
    await pass(1);
    bench.before(/^INSERT/, () => insert(FLOOR_KEY, token, `${hoursAgo(1)} ${hoursAgo(0)}`));
    await raise();

    expect(await floor()).toEqual({ token, isUnfinished: false });
    expect(await bench.keys()).toContain('old');
  });

  it('stays unfinished for the next process if the application shuts down', async () => {
    await setFloor(hoursAgo(36), 13);
    await pass(1);
    bench.before(/^UPDATE/, () => (isOpen = false));
    await raise();

    expect(await bench.keys()).toContain('old');
    expect(await floor()).toMatchObject({ isUnfinished: true });
  });
});

describe('A token that is not above the floor', () => {
  const token = hoursAgo(40);
  beforeEach(() => setFloor(hoursAgo(36), 1));

  it('replaces a lower one, and its row is spared', async () => {
    await insert('old', token - 1);

    expect(await raise({ qualifiedKey: 'old', token })).toBe(true);
    expect(await bench.keys()).toEqual([FLOOR_KEY, '\\~old', 'old']);
  });

  it('is rejected by a higher one, whose row is not spared', async () => {
    await insert('old', token + 1);

    expect(await raise({ qualifiedKey: 'old', token })).toBe(false);
    expect(await bench.keys()).toEqual([FLOOR_KEY, 'old']);
  });
});

describe('A token that has no order across keys', () => {
  const counter = { qualifiedKey: 'counted', token: 41 };
  beforeEach(() => setFloor(hoursAgo(36), 13));

  it("is raised in one statement, although its store's timestamps have a floor", async () => {
    await raise();
    bench.take();

    expect([await raise(counter), bench.take().length]).toEqual([true, 1]);
  });

  it('is not spared, because no purge removes it', async () => {
    await raise();
    bench.take();
    await rows.spareIfOld(bench.session, ownerOf(counter));

    expect(bench.take()).toEqual([]);
  });

  it('starts no purge', async () => {
    await pass(1);

    expect([await raise(counter), bench.take().length]).toEqual([true, 1]);
  });
});

describe('The fence of a hold without a limit', () => {
  async function holdForever() {
    const { locks, clock, store } = lockBench();
    const lease = await locks.acquire('leader', { ttlMs: 3_000, maxHoldMs: Infinity });
    await setFloor(hoursAgo(36), 0);
    return { lease, clock, store };
  }
  const raiseOf = ({ hold }: Lease) => raise({ qualifiedKey: 'leader', token: hoursAgo(0), hold });
  async function statementsInNextHour(): Promise<number> {
    bench.take();
    await pass(1);
    return bench.take().length;
  }

  it('is checked once an hour, however often it was raised', async () => {
    const { lease } = await holdForever();
    await raiseOf(lease);
    await raiseOf(lease);

    expect([await statementsInNextHour(), await statementsInNextHour()]).toEqual([1, 1]);
    expect(await bench.keys()).toEqual([FLOOR_KEY, 'leader']);
    await lease.release();
    expect(await statementsInNextHour()).toBe(0);
  });

  it('is spared once the floor has reached it, also after its lease was uncertain', async () => {
    const { lease, clock, store } = await holdForever();
    await raiseOf(lease);
    store.onRenew = () => Promise.reject(new Error('The store is down.'));
    await clock.advance(1_500);
    expect(lease.state.kind).toBe('uncertain');
    await pass(1);
    await setFloor(hoursAgo(-1), 0);
    await pass(1);

    expect(await bench.keys()).toEqual([FLOOR_KEY, '\\~leader', 'leader']);
    await lease.release();
  });

  it('is checked only once if the hold has ended before it was raised', async () => {
    const { lease } = await holdForever();
    await lease.release();
    await raiseOf(lease);
    await pass(1);

    expect(await statementsInNextHour()).toBe(0);
  });
});

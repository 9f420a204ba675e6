import type { HeldLock, RecentActivity, WaitingCalls } from '../../core/index.js';
import type { Snapshot } from './feed.js';
import { readQuery, viewOf, type About, type DashboardView } from './view.js';

const about: About = {
  namespace: 'shop',
  mayRelease: false,
  store: 'redis',
  nameOf: ({ qualifiedKey }) => qualifiedKey.replace('shop:', ''),
  guardsOf: ({ key }) => (key.startsWith('invoice:') ? ['Invoice'] : []),
  isRole: (key) => key === 'price-feed',
  methodsOf: () => ['Billing.settle'],
};

interface Held {
  readonly name?: string;
  readonly heldMs?: number;
  readonly remainingMs?: number;
  readonly usualMs?: number;
}
function held(key: string, { name = 'billing-1', heldMs = 2_000, remainingMs = 12_000, usualMs }: Held = {}) {
  const holder = { name, token: 41, heldMs };
  const lock: HeldLock = {
    ...{ key, template: key.replace(/\d+/, '<id>'), store: 'default', qualifiedKey: `shop:${key}` },
    ...{ holder, ttlMs: 15_000, remainingMs, usualMs },
  };
  return lock;
}
const waiting = (key: string, calls: number): WaitingCalls => ({
  ...{ key, template: key, store: 'default', qualifiedKey: `shop:${key}` },
  ...{ name: 'billing-2', calls, waitedMs: 3_000 },
});

const none = { sums: [], total: 0, sinceMs: 0 };
function look(
  locks: readonly HeldLock[],
  query: Readonly<Record<string, string>> = {},
  { timeouts = none, ...more }: Partial<Snapshot> & Partial<Pick<RecentActivity, 'timeouts'>> = {},
): DashboardView {
  const sums = { refused: none, repeats: none, waits: none, timeouts, unguarded: none };
  const past = { lateWrites: [], taken: [], ...sums };
  const state = { only: null, answerMs: 1, awayMs: null, ageMs: 0, unlisted: 0 };
  return viewOf({ held: locks, waiting: [], past, ...state, ...more }, readQuery(query), about);
}
const keysIn = ({ rows }: DashboardView): string[] => rows.map(({ key }) => key);

describe('the locks that the dashboard shows', () => {
  it('flags a holder that has missed its renewals', () => {
    const [row] = look([held('invoice:1', { remainingMs: 7_000 })]).rows;
    expect(row?.condition).toBe('silent');
  });

  it.each([
    ['a leader', 'price-feed', undefined],
    ['a leader whose earlier terms were short', 'price-feed', 100],
    ['a long tick', 'report (0 6 * * *) @ 2026-03-01T06:00:00.000Z', undefined],
  ])('does not count the standby of %s as a waiting caller', (_, key, usualMs) => {
    const view = look([held(key, { heldMs: 3_600_000, usualMs })], {}, { waiting: [waiting(key, 1)] });
    expect(view).toMatchObject({ rows: [{ waiting: 0, condition: 'fine' }], worst: null, contended: null });
  });

  it('does not flag a short lease whose latest renewal is only missing from its report', () => {
    const conditionAt = (remainingMs: number) =>
      look([{ ...held('invoice:1', { remainingMs }), ttlMs: 3_000 }]).rows[0]?.condition;
    expect([1_000, 400].map(conditionAt)).toEqual(['fine', 'silent']);
  });

  it('keeps the order of locks that were taken in the same second, whatever their processes report later', () => {
    const [first, next] = [held('invoice:1', { usualMs: 1 }), held('invoice:2', { usualMs: 1 })];
    const locksAt = (firstMs: number, nextMs: number): HeldLock[] => [
      { ...next, holder: { ...next.holder, heldMs: nextMs, token: 42 } },
      { ...first, holder: { ...first.holder, heldMs: firstMs, token: 41 } },
    ];
    for (const view of [look(locksAt(20_101, 20_103)), look(locksAt(21_104, 21_102))]) {
      expect(keysIn(view)).toEqual(['invoice:1', 'invoice:2']);
      expect(view.worst?.key).toBe('invoice:1');
    }
  });

  it('says that work hangs only when it takes ten times as long as usual, and more than ten seconds', () => {
    const conditionOf = (times: Held): string | undefined =>
      look([held('invoice:1', times)]).rows[0]?.condition;
    expect(conditionOf({ heldMs: 9_000, usualMs: 100 })).toBe('fine');
    expect(conditionOf({ heldMs: 10_000, usualMs: 100 })).toBe('long');
    expect(conditionOf({ heldMs: 500_000, usualMs: 60_000 })).toBe('fine');
  });

  it('flags work of unknown duration only when a call has to wait for it', () => {
    const lock = held('invoice:1', { heldMs: 60_000 });
    expect(look([lock]).troubled).toBe(0);
    const view = look([lock], {}, { waiting: [waiting('invoice:1', 6)] });
    expect(view).toMatchObject({ troubled: 1, worst: { id: 'invoice:1', waiting: 6, guards: ['Invoice'] } });
  });

  it('does not forget a client between two of its tries, as long as the same owner has the lock', () => {
    const timeouts = { sums: [['41 invoice:1', 3] as const], total: 3, sinceMs: 60_000 };
    const lock = held('invoice:1', { heldMs: 60_000 });
    expect(look([lock], {}, { timeouts }).worst).toMatchObject({ waiting: 0, failed: 3, condition: 'long' });
    const successor = { ...lock, holder: { ...lock.holder, token: 42 } };
    expect(look([successor], {}, { timeouts }).troubled).toBe(0);
  });

  it('ranks hanging locks before unrenewed ones, and then by the number of waiting calls', () => {
    const hangs = { heldMs: 60_000, usualMs: 10 };
    const locks = [held('a:1', { remainingMs: 1 }), held('b:1', hangs), held('c:1', hangs)];
    expect(look(locks, {}, { waiting: [waiting('c:1', 2)] }).worst?.id).toBe('c:1');
    expect(look(locks.slice(0, 2)).worst?.id).toBe('b:1');
  });

  it('sends the 200 oldest of thousands, with all that are awaited, and counts the others', () => {
    const locks = Array.from({ length: 5_000 }, (_, i) => held(`invoice:${i}`, { heldMs: 1_000_000 - i }));
    const view = look(locks, {}, { waiting: [waiting('invoice:4711', 1)] });
    expect(view.counts).toEqual({ all: 5_000, awaited: 1, look: 1 });
    expect(keysIn(view)).toEqual([...locks.slice(0, 200).map(({ key }) => key), 'invoice:4711']);
  });

  it('finds a lock by a part of its key, its holder or its token, among all of them', () => {
    const locks = [held('invoice:1'), held('invoice:2', { name: 'office' }), held('payout:1')];
    expect(keysIn(look(locks, { find: 'INVOICE' }))).toEqual(['invoice:1', 'invoice:2']);
    expect(keysIn(look(locks, { find: ' office ' }))).toEqual(['invoice:2']);
    expect(look(locks, { find: '41' }).counts.all).toBe(3);
    expect(look(locks, { find: 'nobody' })).toMatchObject({ rows: [], total: 3 });
  });

  it('sorts as requested, and ignores invalid parameters', () => {
    const locks = [held('b:1', { heldMs: 5_000 }), held('a:1', { heldMs: 1_000 })];
    expect(keysIn(look(locks))).toEqual(['b:1', 'a:1']);
    expect(keysIn(look(locks, { sort: 'key', up: '1' }))).toEqual(['a:1', 'b:1']);
    const nonsense = { sort: 'constructor', only: '__proto__', limit: '-7', find: '' };
    expect(keysIn(look(locks, nonsense))).toEqual(['b:1']);
  });

  it('has a row for each permit of a key, and opens the selected one', () => {
    const permit = (token: number): HeldLock => {
      const lock = held('tenant:7');
      return { ...lock, permits: 5, holder: { ...lock.holder, token } };
    };
    const permits = [permit(1_798_058_467_000_001), permit(1_798_058_467_000_002)];
    const ids = look(permits).rows.map(({ id, name }) => [id, name]);
    expect(ids).toEqual([
      ['tenant:7#67000001', 'tenant:7'],
      ['tenant:7#67000002', 'tenant:7'],
    ]);
    expect(look(permits, { open: 'tenant:7#67000002' }).open?.holder.token).toBe(1_798_058_467_000_002);
    expect(look(permits, { open: 'tenant:7' }).open).toMatchObject({ permits: 5, others: 1 });
  });

  it('opens a lock by its name, and by its key alone if it belongs to a tenant', () => {
    const lock = { ...held('invoice:1'), qualifiedKey: 'shop:~acme:invoice:1' };
    for (const open of ['~acme:invoice:1', 'invoice:1'])
      expect(look([lock], { open }).open).toMatchObject({ id: '~acme:invoice:1', others: 0 });
    expect(look([lock], { open: 'invoice:2' }).open).toBeNull();
    expect(look([lock]).open).toBeNull();
  });
});

describe('the view of the dashboard', () => {
  const stored = 'invoice:GTC%2F2025%2F0003';

  it('finds and opens a lock by its plain id, and keeps the stored key', () => {
    const view = look([held(stored), held('invoice:7')], { find: 'gtc/2025', open: 'invoice:GTC/2025/0003' });
    expect([keysIn(view), view.open?.key]).toEqual([[stored], stored]);
  });

  it('names the lock with the most waiters, although its holder looks healthy', () => {
    const locks = [held('invoice:1'), held('invoice:2'), held('invoice:3')];
    const view = look(locks, {}, { waiting: [waiting('invoice:1', 1), waiting('invoice:2', 3)] });
    expect(view).toMatchObject({ worst: null, contended: { key: 'invoice:2', waiting: 3 } });
    expect(look(locks).contended).toBeNull();
  });
});

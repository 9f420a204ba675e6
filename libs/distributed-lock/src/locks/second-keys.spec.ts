import * as fc from 'fast-check';

import { gate, ManualClock, outcomeOf } from '../../test/lock-bench.js';
import { after } from '../../test/scripted-store.js';
import { memoryStore } from '../stores/memory/index.js';
import { lockKey, currentLease, type Lease } from '../core/index.js';
import { LockService } from './lock-service.js';

const UserKey = lockKey('user:<email>');
const [BY_HAND, RENDERED] = ['user:ann@x', UserKey({ email: 'ann@x' })];

function replicas() {
  const clock = new ManualClock();
  const store = memoryStore({ clock });
  const [locks, other] = [1, 2].map(() => new LockService({ stores: { default: store }, clock })) as [
    LockService,
    LockService,
  ];
  const isFree = async (key: string) => {
    const lease = await other.tryAcquire({ key, template: 'probe' });
    await lease?.release();
    return lease !== null;
  };
  return { clock, locks, other, freeKeys: async () => [await isFree(BY_HAND), await isFree(RENDERED)] };
}

describe('a hand-written key that a template would escape', () => {
  it('holds both spellings, and shows only the given one', async () => {
    const { locks, freeKeys } = replicas();
    await locks.withLock(BY_HAND, async (lease) => {
      expect(await freeKeys()).toEqual([false, false]);
      expect([lease.key, lease.token]).toEqual([BY_HAND, lease.tokenOf(BY_HAND)]);
      expect(currentLease()).toBe(lease);
    });
    expect(await freeKeys()).toEqual([true, true]);
  });

  it('frees both with the lease of acquire()', async () => {
    const { locks, freeKeys } = replicas();
    const lease = await locks.acquire(BY_HAND);
    expect([lease.key, ...(await freeKeys())]).toEqual([BY_HAND, false, false]);
    await lease.release();
    expect(await freeKeys()).toEqual([true, true]);
  });

  it.each([0, 1])('frees the other spelling if lease %i is lost', async (index) => {
    const { locks, freeKeys, clock } = replicas();
    const lease = await locks.acquire(BY_HAND);
    lease.each[index]!.lose('taken-over');
    await clock.advance(1);
    expect((await freeKeys())[1 - index]).toBe(true);
  });

  it.each([
    ['a value has a colon', 'user:ann@x:avatar', {}],
    ['its rendering would be too long', `user:${'@'.repeat(500)}`, {}],
    ['it takes a permit', BY_HAND, { permits: 2 }],
  ])('takes one key if %s', async (_, key, options) => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    expect(await replicas().locks.withLock(key, options, ({ each }) => each.length)).toBe(1);
    jest.restoreAllMocks();
  });

  it('does not hold its own key while it waits for the second one', async () => {
    const { locks, other, clock } = replicas();
    const waits = gate();
    const outer = locks.withLock(RENDERED, () =>
      waits.passed.then(() => locks.withLock(BY_HAND, () => 'inner')),
    );
    await clock.advance(1);
    const rival = other.withLock(BY_HAND, () => 'rival');
    await clock.advance(100);
    waits.open();
    await clock.advance(3_000);
    expect(await Promise.all([outer, rival])).toEqual(['inner', 'rival']);
  });

  it('lets parallel calls for the rendered key take turns inside it', async () => {
    const { locks, clock } = replicas();
    const log: string[] = [];
    const inner = () =>
      locks.withLock(
        RENDERED,
        ({ key }) => (log.push(key), after(clock, 10, async () => void log.push('end'))),
      );
    const call = locks.withLock(BY_HAND, () => Promise.all([inner(), inner()]));
    await clock.advance(100);
    await call;
    expect(log).toEqual([RENDERED, 'end', RENDERED, 'end']);
  });

  it.each([
    ['a reentrant call', BY_HAND, (lease: Lease) => ({ lease })],
    ['a call for the rendered key', RENDERED, () => ({})],
    ['a call that waits for the same key', BY_HAND, () => ({})],
  ])('holds both spellings for %s that is not awaited', async (_, key, optionsOf) => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    const { locks, clock, freeKeys } = replicas();
    const ends = gate();
    let inner: Promise<unknown> | undefined;
    await locks.withLock(BY_HAND, (lease) => {
      inner = locks.withLock(key, optionsOf(lease), () => ends.passed);
    });
    await clock.advance(100);
    expect(await freeKeys()).toEqual([false, false]);
    ends.open();
    await inner;
    await clock.advance(1);
    expect(await freeKeys()).toEqual([true, true]);
    jest.restoreAllMocks();
  });
});

describe('generated programs with two spellings', () => {
  const USERS = ['a', 'b', 'c', 'd'];
  const part = fc.record({
    isByHand: fc.boolean(),
    isUsed: fc.boolean(),
    /** It is locked in one list with the next user. */
    joinsNext: fc.boolean(),
    /** What the work calls for the same user. */
    inner: fc.constantFrom('nothing', 'reentrant', 'other spelling'),
  });
  const caller = fc.record({
    parts: fc.array(part, { minLength: USERS.length, maxLength: USERS.length }),
    isOnOther: fc.boolean(),
    startsAtMs: fc.nat(30),
  });
  const keyOf = (user: string, isByHand: boolean) =>
    isByHand ? `user:${user}@x` : UserKey({ email: `${user}@x` });

  it('give each user one owner at a time, and never time out', async () => {
    const property = fc.asyncProperty(fc.array(caller, { minLength: 2, maxLength: 6 }), async (callers) => {
      const { clock, locks, other } = replicas();
      const balances = new Map(USERS.map((user) => [user, 0]));
      async function deposit(user: string) {
        const read = balances.get(user)!;
        await after(clock, 3, async () => void balances.set(user, read + 1));
      }
      const calls = callers.map(({ parts, isOnOther, startsAtMs }) => {
        const service = isOnOther ? other : locks;
        const used = parts.map((one, i) => ({ ...one, user: USERS[i]! })).filter(({ isUsed }) => isUsed);
        async function lock(rest: typeof used): Promise<void> {
          if (rest.length === 0) return;
          const group = rest.slice(0, rest[0]!.joinsNext ? 2 : 1);
          const keys = group.map(({ user, isByHand }) => keyOf(user, isByHand));
          await service.withLock(keys.length > 1 ? keys.reverse() : keys[0]!, async (lease: Lease) => {
            for (const { user, isByHand, inner } of group) {
              const work = () => deposit(user);
              if (inner === 'nothing') await work();
              else if (inner === 'reentrant') await service.withLock(keyOf(user, isByHand), { lease }, work);
              else await service.withLock(keyOf(user, !isByHand), work);
            }
            await lock(rest.slice(group.length));
          });
        }
        return outcomeOf(after(clock, startsAtMs, () => lock(used)));
      });
      await clock.advance(20_000);
      expect((await Promise.all(calls)).filter(Boolean)).toEqual([]);
      expect([...balances.values()]).toEqual(
        USERS.map((_, i) => callers.filter(({ parts }) => parts[i]!.isUsed).length),
      );
    });
    await fc.assert(property, { seed: Number(process.env.SEED ?? 1), numRuns: 200 });
  });
});

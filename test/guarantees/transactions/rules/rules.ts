// The rules that the transactions of TypeORM, of each adapter and of MongoDB share. backends.ts has the three.

import type { Attempt, IdempotencyService, Lease, LockService } from 'nestjs-distributed-lock';

import { gate } from '../../../orm/bank.js';

type Work = (tx: unknown) => Promise<unknown>;

export interface Replica {
  readonly locks: LockService;
  readonly calls: IdempotencyService;
  /** A fenced transaction. */
  fenced(work: Work): Promise<unknown>;
  /** A transaction that needs no lock. MongoDB has none. */
  outer?(isolation: 'READ COMMITTED' | 'REPEATABLE READ', work: Work): Promise<unknown>;
  /** A second transaction beside the enclosing one. */
  independent?(work: Work): Promise<unknown>;
  read(tx: unknown, id: unknown): Promise<unknown>;
  /** Sends no token, so that only the rules of the transaction protect the row. */
  deposit(tx: unknown, id: unknown, amount: number): Promise<unknown>;
}

export interface Backend {
  readonly isSql: boolean;
  replica(): Promise<Replica>;
  account(): Promise<{ id: number | string; key: string; balance(): Promise<unknown> }>;
  /** Ends the lease in the store. Its owner does not notice. */
  expire(lease: Lease): Promise<unknown>;
}

const DECLINED = new Error('declined');
const decline = () => Promise.reject(DECLINED);
const codeOf = (call: Promise<unknown>) =>
  call.then(
    () => 'committed',
    (error) => (error.code === 'IDEMPOTENCY_UNFINISHED' ? error.cause?.code : error.code) ?? error,
  );

export function sharedRules(backend: Backend): void {
  async function setUp() {
    const [replica, next] = [await backend.replica(), await backend.replica()];
    const [account, other] = [await backend.account(), await backend.account()];
    const deposit = (tx: unknown) => replica.deposit(tx, account.id, 1).then(() => 'done');
    const overtake = (key: string) => next.locks.withLock(key, () => undefined);
    /** Runs `work` under a lock that a successor has taken since. Resolves with what became of it. */
    async function asStaleOwner(key: string, work: () => Promise<unknown>) {
      let code: unknown;
      const stale = async (lease: Lease) => {
        await backend.expire(lease);
        await overtake(key);
        code = await codeOf(work());
      };
      await replica.locks.withLock(key, stale).catch(() => undefined);
      return code;
    }
    return { ...replica, ...account, replica, next, other, deposit, overtake, asStaleOwner };
  }

  describe('a fenced transaction', () => {
    it('commits nothing after a successor has taken its lock', async () => {
      const { key, fenced, deposit, asStaleOwner, balance } = await setUp();
      expect([await asStaleOwner(key, () => fenced(deposit)), await balance()]).toEqual(['FENCED_OUT', 0]);
    });

    it('commits nothing after a successor has taken an outer lock', async () => {
      const { locks, key, other, fenced, deposit, asStaleOwner, balance } = await setUp();
      const code = await asStaleOwner(other.key, () => locks.withLock(key, () => fenced(deposit)));
      expect([code, await balance()]).toEqual(['FENCED_OUT', 0]);
    });

    it('rolls back at a forced release, while its work hangs', async () => {
      const { locks, next, id, key, fenced, deposit, balance } = await setUp();
      const [written, resumed] = [gate(), gate()];
      const hang = (tx: unknown) => deposit(tx).then(() => (written.open(), resumed.opened));
      const call = codeOf(locks.withLock(key, () => fenced(hang)));
      await written.opened;
      const { holder } = await locks.show(key);
      await locks.forceRelease(key, { token: holder!.token!, reason: 'it hangs' });
      await next.locks.withLock(key, () => next.fenced((tx) => next.deposit(tx, id, 10)));
      resumed.open();
      expect([await call, await balance()]).toEqual(['LEASE_LOST', 10]);
    });

    it('lets the record of an inner call complete only with its COMMIT', async () => {
      const { locks, calls, key, fenced, deposit, balance } = await setUp();
      const credit = (tx: unknown) => calls.runOnce(key, { onCrash: 'rerun' }, () => deposit(tx));
      const order = (work: Work) => locks.withLock(key, () => fenced(work));
      await expect(order((tx) => credit(tx).then(decline))).rejects.toBe(DECLINED);
      await order(credit);
      await order(credit);
      expect(await balance()).toBe(1);
    });

    it('rejects a write under a lock that is newer than its snapshot', async () => {
      const { locks, id, key, other, replica, read, deposit, balance } = await setUp();
      const work = (tx: unknown) => read(tx, id).then(() => locks.withLock(key, () => deposit(tx)));
      const call =
        replica.outer?.('REPEATABLE READ', work) ?? locks.withLock(other.key, () => replica.fenced(work));
      expect([await codeOf(call), await balance()]).toEqual(['LOCK_INSIDE_TRANSACTION', 0]);
    });
  });

  describe.each(
    [
      [
        'attempt.transaction()',
        { onCrash: 'rerun' },
        (work: Work) => (attempt: Attempt) => attempt.transaction('book', work),
      ],
      [
        'a transactional call',
        { transactional: true },
        (work: Work) => (attempt: Attempt) => work(attempt.manager),
      ],
    ].slice(0, backend.isSql ? 2 : 1) as [
      string,
      object,
      (work: Work) => (attempt: Attempt) => Promise<unknown>,
    ][],
  )('%s', (_, options, inCall) => {
    it('commits nothing under an outer lock that a successor has taken, and once in its retry', async () => {
      const { locks, calls, key, deposit, asStaleOwner, balance } = await setUp();
      const pay = () => calls.runOnce(key, options, inCall(deposit));
      expect([await asStaleOwner(key, pay), await balance()]).toEqual(['FENCED_OUT', 0]);
      await locks.withLock(key, pay);
      await locks.withLock(key, pay);
      expect(await balance()).toBe(1);
    });

    it('commits although the call that started it has released its lock meanwhile', async () => {
      const { locks, calls, key, deposit, balance } = await setUp();
      const [written, released] = [gate(), gate()];
      const slowly = (tx: unknown) => deposit(tx).then(() => (written.open(), released.opened));
      let listener: Promise<unknown> | undefined;
      await locks.withLock(key, () => {
        listener = codeOf(calls.runOnce(key, options, inCall(slowly)));
        return written.opened;
      });
      released.open();
      expect([await listener, await balance()]).toEqual(['committed', 1]);
    });
  });

  if (!backend.isSql) return;

  describe('a transaction that began before its lock', () => {
    async function setUpOuter() {
      const all = await setUp();
      const under = (transaction: object, work: Work) =>
        all.locks.withLock(all.key, { transaction, ttlMs: 6_000 }, () => work(transaction));
      return { ...all, under, begin: (work: Work) => all.replica.outer!('READ COMMITTED', work) };
    }

    it('retains that lock until COMMIT, and lets its next call resume it', async () => {
      const { locks, key, begin, under, deposit, balance } = await setUpOuter();
      const held = () => locks.runtime.leases.map((lease) => lease.key);
      await begin(async (tx) => {
        await under(tx, deposit);
        expect(held()).toEqual([key]);
        await under(tx, deposit);
      });
      expect([await balance(), held()]).toEqual([2, []]);
    });

    it('tells a call that does not pass it why that waits', async () => {
      const { locks, key, begin, under, deposit } = await setUpOuter();
      const [retained, timedOut] = [gate(), gate()];
      const order = begin((tx) => under(tx, deposit).then(() => (retained.open(), timedOut.opened)));
      await retained.opened;
      const call = locks.withLock(key, { waitMs: 0 }, () => undefined).finally(timedOut.open);
      await expect(call).rejects.toThrow('An open transaction of this process retains the lock');
      await order;
    });

    it('rejects a resumed call that reads beside it', async () => {
      const { replica, id, read, begin, under, deposit, balance } = await setUpOuter();
      const bypass = () => replica.independent!((own) => read(own, id));
      const order = begin((tx) => under(tx, deposit).then(() => under(tx, bypass)));
      await expect(order).rejects.toThrow('bypasses the open transaction that retains its lock');
      expect(await balance()).toBe(0);
    });
  });
}

import { AsyncLocalStorage } from 'node:async_hooks';

import type { EntityManager } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { elsewhere, Owners, seed, type Owner, type OwnerOptions } from '../../support/owners.js';
import { deferred } from '../../support/deferred.js';

const LONG = { ttlMs: 120_000, waitMs: 20_000 };

describeOnDatabases(['postgres', 'mariadb'], 'A lock that a transaction retains', (start) => {
  const ambient = new AsyncLocalStorage<EntityManager>();
  let owners: Owners;
  let owner: Owner;
  let db: EntityManager;
  let lastId = 0;
  let id: string;
  let key: string;
  let warnings: { code: string | undefined; text: string }[];

  beforeAll(async () => {
    owners = await Owners.on(await start());
  });
  beforeEach(() => {
    warnings = [];
    jest
      .spyOn(process, 'emitWarning')
      .mockImplementation(
        (text, options) =>
          void warnings.push({ code: (options as { code?: string })?.code, text: String(text) }),
      );
  });
  afterAll(() => owners.stop());

  function guardedWith(options: OwnerOptions) {
    beforeAll(async () => {
      owner = await owners.add(options);
      db = owner.dataSource.manager;
    });
    beforeEach(async () => {
      await seed(owner, (id = `${++lastId}`));
      key = `invoice:${id}`;
    });
  }

  const locked = <T>(work: () => Promise<T>, options = {}) =>
    owner.locks.withLock(key, { ...LONG, ...options }, work);
  const load = (manager = db) => manager.findOneByOrFail(Invoice, { id });
  const paid = async (manager = db) => (await load(manager)).paid;
  const setPaid = (manager: EntityManager, amount: number) =>
    manager.update(Invoice, { id }, { paid: amount });
  const add = async (manager = db) => setPaid(manager, (await paid(manager)) + 1);
  const label = (manager: EntityManager) => manager.insert(Label, { name: id });
  const labels = (manager = db) => manager.countBy(Label, { name: id });
  const outcomeOf = (call: Promise<unknown>) => call.then(() => 'ok').catch(({ code }) => code);
  const transaction = <T>(work: (manager: EntityManager) => Promise<T>) =>
    db.transaction('READ COMMITTED', work);
  const withAmbient = <T>(work: (manager: EntityManager) => Promise<T>) =>
    transaction((manager) => ambient.run(manager, work, manager));

  /**
   * Runs `work` in a transaction that the library cannot link to the caller, either by the async context or by an HTTP
   * request.
   */
  async function unidentified(work: (manager: EntityManager) => Promise<unknown>): Promise<void> {
    const runner = owner.dataSource.createQueryRunner();
    await Promise.resolve().then(() => runner.startTransaction('READ COMMITTED'));
    await work(runner.manager)
      .then(() => runner.commitTransaction())
      .finally(() => runner.release());
  }

  /** Resolves when a call has begun to wait for a lock. */
  function nextWaiter(): Promise<void> {
    const waiting = deferred();
    const stop = owner.locks.events.subscribe(({ type }) => void (type === 'waiting' && waiting.resolve()));
    return waiting.promise.then(stop);
  }

  describe('with currentManager', () => {
    guardedWith({ currentManager: () => ambient.getStore() });

    it('is resumed by a call that passes the manager, also through acquire()', async () => {
      await unidentified(async (manager) => {
        await locked(() => add(manager));
        await locked(() => add(manager), { transaction: manager, waitMs: 0 });
        const lease = await owner.locks.acquire(key, { transaction: manager, waitMs: 0 });
        await lease.run(() => add(manager));
        await lease.release();
      });
      expect([await paid(), warnings]).toEqual([3, []]);
    });

    it.each([
      ['in its async context', transaction],
      ['beside an unidentified transaction', unidentified],
    ])('is not resumed without the manager %s, and the error names the fix', async (_where, begin) => {
      await begin(async (manager) => {
        await locked(() => add(manager));
        for (const waitMs of [0, 350])
          await expect(locked(() => add(manager), { waitMs })).rejects.toThrow('{ transaction: manager }');
        expect(await owner.locks.tryAcquire(key)).toBeNull();
      });
      expect(await paid()).toBe(1);
    });

    it('makes a listener wait for COMMIT', async () => {
      let listener!: Promise<unknown>;
      await transaction(async (manager) => {
        const before = await locked(() => paid(manager));
        const waiting = nextWaiter();
        listener = locked(() => add());
        await waiting;
        await locked(() => setPaid(manager, before + 1), { transaction: manager });
      });
      await listener;
      expect(await paid()).toBe(2);
    });

    it('is resumed through currentManager, and the first statement in the transaction confirms the call', async () => {
      await withAmbient(async (manager) => {
        await locked(() => add(manager));
        await locked(() => add(manager).then(() => label(db)), { waitMs: 0 });
      });
      expect([await paid(), await labels()]).toEqual([2, 1]);
    });

    it.each([
      ['a read', () => labels()],
      ['a write', () => label(db)],
      ['a transaction', () => db.transaction(label)],
    ])('rejects %s of a provisional call on another connection', async (_name, work) => {
      await withAmbient(async (manager) => {
        await locked(() => paid(manager));
        await expect(locked<unknown>(work)).rejects.toMatchObject({
          code: 'OUTSIDE_TRANSACTION',
          message: expect.stringContaining('currentManager'),
        });
        await locked(() => add(manager));
      });
      expect([await paid(), await labels(), owner.locks.busy]).toEqual([1, 0, false]);
    });

    it('is not resumed by acquire() through currentManager', async () => {
      await withAmbient(async (manager) => {
        await locked(() => add(manager));
        expect(await owner.locks.tryAcquire(key)).toBeNull();
      });
    });

    it('rejects the write of a waiting branch whose transaction has rolled back', async () => {
      const [entered, finish] = [deferred(), deferred()];
      const holder = elsewhere(() => locked(() => (entered.resolve(), finish.promise)));
      await entered.promise;
      let branch!: Promise<unknown>;
      const failing = transaction((manager) => {
        branch = outcomeOf(locked(() => label(manager)));
        return Promise.reject(new Error('undo'));
      });
      await expect(failing).rejects.toThrow('undo');
      finish.resolve();
      await holder;
      expect([await branch, await labels()]).toEqual([expect.not.stringMatching(/^ok$/), 0]);
    });
  });

  describe('with a faulty currentManager', () => {
    const currentManager = jest.fn();
    guardedWith({ currentManager });

    it.each([
      ['throws', () => ambient.getStore()!.queryRunner],
      ['returns a promise', () => Promise.resolve(db)],
    ])('starts no work if that %s', async (_how, faulty) => {
      currentManager.mockImplementation(faulty);
      await expect(locked(() => add())).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining('currentManager'),
      });
      expect([await paid(), owner.locks.busy]).toEqual([0, false]);
    });
  });

  describe('without currentManager', () => {
    guardedWith({});

    it('names the pool when a call times out inside a transaction', async () => {
      const lease = await owners.hold(owner, key);
      const inside = transaction(() => locked(() => add(), { waitMs: 0 }));
      await expect(inside).rejects.toThrow('exhaust the pool');
      await expect(locked(() => add(), { waitMs: 0 })).rejects.toThrow('raise the option waitMs');
      await lease.release();
    });
  });
});

import { AsyncLocalStorage } from 'node:async_hooks';
import { isDeepStrictEqual } from 'node:util';

import type { EntityManager } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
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
    const { dataSource } = await owners.add({ plain: true });
    await dataSource.query('CREATE VIEW balance AS SELECT id, paid FROM invoice');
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
  const guessWarnings = () =>
    warnings.filter(({ code }) => code === 'LOCK_RESUME_GUESSED').map(({ text }) => text);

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

  describe('with explicit resume', () => {
    guardedWith({ resume: 'explicit', currentManager: () => ambient.getStore() });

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

  describe('without strict', () => {
    guardedWith({ strict: false });

    it('is resumed without a warning by a call that then uses the transaction', async () => {
      await transaction(async (manager) => {
        await locked(() => add(manager));
        await locked(() => labels().then(() => add(manager)));
      });
      expect([await paid(), warnings]).toEqual([2, []]);
    });

    it('is resumed by a call without the manager after an earlier call has passed it', async () => {
      await transaction(async (manager) => {
        await locked(() => add(manager), { transaction: manager });
        await locked(() => add(manager));
      });
      expect([await paid(), warnings]).toEqual([2, []]);
    });

    it('warns once per call site about a call that never uses the transaction', async () => {
      await transaction(async (manager) => {
        await locked(() => paid(manager));
        for (let round = 0; round < 3; round += 1) await locked(() => add());
        await locked(() => add(manager));
      });
      expect(await paid()).toBe(4);
      expect(guessWarnings()).toEqual([expect.stringContaining('resume-modes.matrix.spec.ts')]);
    });

    it.each(['acquire', 'tryAcquire'] as const)(
      'lets %s() resume from an unidentified transaction, with a warning',
      async (method) => {
        await unidentified(async (manager) => {
          await locked(() => add(manager));
          // Each method is called on its own line, because the warning is logged only once per call site.
          if (method === 'acquire') await (await owner.locks.acquire(key, LONG)).release();
          else await (await owner.locks.tryAcquire(key))!.release();
        });
        expect(guessWarnings()).toHaveLength(1);
      },
    );

    it('makes work that started beside the transaction wait for COMMIT', async () => {
      const loaded = deferred();
      const job = async () => {
        const runner = owner.dataSource.createQueryRunner();
        await runner.connect();
        await runner.startTransaction('READ COMMITTED');
        const before = await locked(() => paid(runner.manager));
        const waiting = nextWaiter();
        loaded.resolve();
        await waiting;
        await locked(() => setPaid(runner.manager, before + 1));
        await runner.commitTransaction();
        await runner.release();
      };
      await Promise.all([job(), loaded.promise.then(() => locked(() => add()))]);
      expect([await paid(), warnings]).toEqual([2, []]);
    });

    it('rejects a blocked listener when a call of the transaction needs the lock', async () => {
      let listener!: Promise<unknown>;
      await transaction(async (manager) => {
        await locked(() => label(manager));
        const entered = deferred();
        listener = outcomeOf(locked(() => (entered.resolve(), labels())));
        await entered.promise;
        await locked(() => add(manager), { transaction: manager });
      });
      expect([await listener, await paid()]).toEqual(['OUTSIDE_TRANSACTION', 1]);
    });

    // These programs are correct, but they send the same statements as a program that loses an event listener's update.
    // So the guard can only warn, and not reject them.
    describe.each<[string, (manager: EntityManager) => EntityManager]>([
      ['the transaction', (manager) => manager],
      ['another guessed call', () => db],
    ])('lets %s overwrite a column that a guessed call has set', (_writer, through) => {
      it.each<[string, (manager: EntityManager, old: Invoice) => Promise<unknown>]>([
        ['update()', (m) => setPaid(m, 9)],
        ['upsert()', (m) => m.upsert(Invoice, { id, paid: 9 }, ['id'])],
        ['save() of an object from before', (m, old) => m.save(Object.assign(old, { paid: 9 }))],
      ])('with %s, and warns', async (_name, write) => {
        const own = await owners.add({ strict: false }); // each guard warns once per call site
        [owner, db] = [own, own.dataSource.manager];
        await transaction(async (manager) => {
          const old = await locked(() => load(manager));
          await locked(() => setPaid(db, 5));
          expect(guessWarnings()).toHaveLength(1);
          await locked(() => write(through(manager), old));
        });
        expect(await paid()).toBe(9);
      });
    });

    describe('when a listener has read a view before the transaction committed', () => {
      type Write = (manager: EntityManager, old: Invoice) => Promise<unknown>;
      const REJECTED = 'LOCK_INSIDE_TRANSACTION';
      const loadAll = (manager: EntityManager) =>
        manager.findOneOrFail(Invoice, { where: { id }, relations: { lines: true, labels: true } });
      const lineOf = (old: Invoice, index = 0) => ({ id: old.lines[index]!.id });
      const rename =
        (index: number, text: string): Write =>
        (m, old) =>
          m.update(InvoiceLine, lineOf(old, index), { text });
      const pay: Write = (m) => setPaid(m, 1);
      const addLine: Write = (m) => m.insert(InvoiceLine, { invoice: { id }, text: 'new' });
      const deleteLine: Write = (m, old) => m.delete(InvoiceLine, lineOf(old));
      const deleteLines: Write = (m) => m.delete(InvoiceLine, { invoice: { id } });
      const addLabel: Write = (m) => m.createQueryBuilder().relation(Invoice, 'labels').of(id).add(id);

      it.each<[string, string, Write, Write]>([
        ['update() of the same column', REJECTED, pay, (m) => setPaid(m, 9)],
        ['save() of the same column', REJECTED, pay, (m) => m.save(Invoice, { id, paid: 9 })],
        ['upsert()', REJECTED, pay, (m) => m.upsert(Invoice, { id, paid: 9 }, ['id'])],
        ['compare-and-set', 'ok', pay, (m) => m.update(Invoice, { id, paid: 1 }, { paid: 2 })],
        [
          'update() of the current version',
          'ok',
          pay,
          (m, { version }) => m.update(Invoice, { id, version: version + 1 }, { paid: 9 }),
        ],
        ['increment()', 'ok', pay, (m) => m.increment(Invoice, { id }, 'paid', 1)],
        ['update() of another column', 'ok', pay, (m) => m.update(Invoice, { id }, { status: 'SETTLED' })],
        ['update of the same line', REJECTED, rename(0, 'own'), rename(0, 'listener')],
        ['update of another line', 'ok', rename(0, 'own'), rename(1, 'listener')],
        ['insert after a delete', 'ok', deleteLines, addLine],
        ['delete of the changed line', REJECTED, rename(0, 'own'), deleteLine],
        ['delete of all lines', REJECTED, addLine, deleteLines],
        ['save() of the old lines', REJECTED, addLine, (m, { lines }) => m.save(Invoice, { id, lines })],
        [
          'save() of a deleted line',
          REJECTED,
          deleteLine,
          (m, old) => m.save(InvoiceLine, { ...lineOf(old), invoice: { id }, text: 'old' }),
        ],
        ['save() of the old labels', REJECTED, addLabel, (m) => m.save(Invoice, { id, labels: [] })],
      ])('its %s is %s', async (_name, expected, own, other) => {
        await label(db);
        await locked(() => addLine(db, {} as Invoice));
        const old = await loadAll(db);
        const [hasRead, mayWrite] = [deferred(), deferred()];
        let listener!: Promise<unknown>;
        await transaction(async (manager) => {
          await locked(() => own(manager, old));
          const readThenWrite = async () => {
            await db.query('SELECT paid FROM balance');
            hasRead.resolve();
            await mayWrite.promise;
            await other(db, old);
          };
          listener = outcomeOf(locked(readThenWrite));
          await hasRead.promise;
        });
        const committed = await loadAll(db);
        mayWrite.resolve();
        expect([await listener, isDeepStrictEqual(await loadAll(db), committed)]).toEqual([
          expected,
          expected === REJECTED,
        ]);
      });
    });

    it('lets the transaction overwrite the change of a call that has passed its manager, or used it later', async () => {
      await transaction(async (manager) => {
        await locked(() => paid(manager));
        await locked(() => add().then(() => paid(manager)));
        await locked(() => add(), { transaction: manager });
        await locked(() => add(manager));
      });
      expect(await paid()).toBe(3);
    });

    it('lets two guessed calls set one column without reading, and warns', async () => {
      await transaction(async (manager) => {
        await locked(() => paid(manager));
        for (const total of [1, 2]) await locked(() => setPaid(db, total));
      });
      expect([await paid(), guessWarnings().length]).toEqual([2, 1]);
    });

    it('lets a listener read another table first, and then add to a row of the transaction', async () => {
      let listener!: Promise<unknown>;
      await transaction(async (manager) => {
        await locked(() => add(manager));
        const hasRead = deferred();
        listener = outcomeOf(locked(() => labels().then(() => (hasRead.resolve(), add()))));
        await hasRead.promise;
      });
      expect([await listener, await paid()]).toEqual(['ok', 2]);
    });

    it('rejects a listener that overwrites a fenced row from a view that missed the transaction', async () => {
      let listener!: Promise<unknown>;
      await transaction(async (manager) => {
        await locked(() => add(manager));
        const hasRead = deferred();
        const addFromView = async () => {
          const [row] = await db.query(`SELECT paid FROM balance WHERE id = '${id}'`);
          hasRead.resolve();
          await setPaid(db, row.paid + 10);
        };
        listener = outcomeOf(locked(addFromView));
        await hasRead.promise;
      });
      expect([await listener, await paid()]).toEqual(['LOCK_INSIDE_TRANSACTION', 1]);
    });
  });

  describe.each(['guess', 'explicit'] as const)('with resume: %s', (resume) => {
    guardedWith({ resume });

    it('names the pool when a call times out inside a transaction', async () => {
      const lease = await owners.hold(owner, key);
      const inside = transaction(() => locked(() => add(), { waitMs: 0 }));
      await expect(inside).rejects.toThrow('exhaust the pool');
      await expect(locked(() => add(), { waitMs: 0 })).rejects.toThrow('raise the option waitMs');
      await lease.release();
    });
  });
});

// The edges of the rule that a transaction commits only with the fences of its requested writes pinned: the correct
// programs that look stale, the rightful ones that must pass, the truth of each error, and the cost.
import { type EntityManager, In } from 'typeorm';

import { IdempotencyService } from 'nestjs-distributed-lock';
import { transition, typeormIdempotencyStore, unfenced } from 'nestjs-distributed-lock/typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnEachDialect } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import type { Owner } from '../../../support/owners.js';
import { Invoice, Item, Line, Payment } from './model.js';
import { type Program, WAYS } from './programs.js';
import { STALE, type StaleRun, Takeovers } from './takeovers.js';

type Write = (manager: EntityManager, invoice: Invoice) => Promise<unknown>;

const note = (manager: EntityManager, id: number, invoice?: Partial<Invoice>): Payment =>
  Object.assign(manager.create(Payment, { reference: id, payer: STALE }), invoice && { invoice });
const updateNothing = (manager: EntityManager, id: number) =>
  manager.update(Invoice, { id, status: 'OPEN' }, { status: 'PAID' });

/** Each writes a note that is true whoever holds the lock. `advised` follows the advice of the message. */
const CORRECT_PROGRAMS: readonly { name: string; owner: Program['owner']; write: Write; advised: Write }[] = [
  {
    name: 'a failure log with a cascade to the loaded invoice',
    owner: 'is unaware',
    write: (m, invoice) => m.save(note(m, invoice.id, invoice)),
    advised: (m, { id }) => m.save(note(m, id, { id })),
  },
  {
    name: 'a transaction that records a duplicate',
    owner: 'is unaware',
    write: (manager, { id }) =>
      manager.transaction(async (m) => (await updateNothing(m, id)).affected || m.save(note(m, id))),
    advised: async (manager, { id }) =>
      (await manager.transaction((m) => updateNothing(m, id))).affected || manager.save(note(manager, id)),
  },
  {
    name: 'a transaction that logs its caught LEASE_LOST',
    owner: 'knows of its loss',
    write: (manager, { id }) =>
      manager.transaction((m) => updateNothing(m, id).catch(() => m.save(note(m, id)))),
    advised: (manager, { id }) =>
      manager.transaction((m) => updateNothing(m, id)).catch(() => manager.save(note(manager, id))),
  },
];

const COMMITTED = { isStale: true, hasCommitted: true, error: undefined };
const FENCED_OUT = { isStale: true, hasCommitted: false, error: { code: 'FENCED_OUT' } };

describeOnEachDialect('The fence of a row that a transaction has not changed', (start, dialect) => {
  const statements: string[] = [];
  let takeovers: Takeovers, owner: Owner, warn: jest.SpyInstance;

  beforeAll(async () => {
    takeovers = await Takeovers.on(await start());
    owner = await takeovers.addOwner();
    owner.dataSource.subscribers.push({ beforeQuery: ({ query }) => void statements.push(query) });
  });
  afterAll(() => takeovers.owners.stop());
  beforeEach(() => void (warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined)));
  afterEach(() => warn.mockRestore());

  const load = (id: number, by = owner) => by.repository(Invoice).findOneByOrFail({ id });
  const lock = <T>(id: number, work: () => Promise<T>) => owner.locks.withLock(`invoice:${id}`, work);
  const notes = (id: number) => takeovers.plain.repository(Payment).countBy({ reference: id });
  const fenceReads = () => statements.splice(0).filter((sql) => /^SELECT .store_id.*lock_fence/.test(sql));

  /** The owner reads a paid invoice, is replaced, and then writes. */
  function stale(write: Write, by = owner, kind: Program['owner'] = 'is unaware'): Promise<StaleRun> {
    return takeovers.replace(by, { owner: kind, status: 'PAID' }, ({ id, withLock, pause }) =>
      withLock(async () => {
        const invoice = await load(id, by);
        await pause();
        await write(by.dataSource.manager, invoice);
      }),
    );
  }

  // In observing mode no write throws LEASE_LOST, so there is none to log.
  it.each(CORRECT_PROGRAMS.filter(({ owner }) => owner === 'is unaware'))(
    'lets $name commit in observing mode, and warns',
    async ({ write }) => {
      expect(await stale(write, await takeovers.addOwner({ mode: 'observe' }))).toMatchObject({
        ...COMMITTED,
        isReported: true,
      });
      expect(warningsIn(warn, 'STALE_COMMIT')).toEqual([
        expect.stringContaining('a transaction of their own'),
      ]);
    },
  );

  describe.each(CORRECT_PROGRAMS)('in $name', ({ owner: kind, write, advised }) => {
    it('is rejected, with advice that lets it commit', async () => {
      const { hasCommitted, error } = await stale(write, owner, kind);
      expect([hasCommitted, error?.message]).toEqual([
        false,
        expect.stringMatching(/will not commit.*of their own.*\{ id \}/),
      ]);
      expect(await stale(advised, owner, kind)).toMatchObject({ ...COMMITTED, isReported: false });
    });
  });

  it('is only reported in observing mode', async () => {
    const observer = await takeovers.addOwner({ mode: 'observe' });
    const writes: Write[] = [
      (m, invoice) => m.save([invoice, note(m, invoice.id)]),
      (m, invoice) => m.save(note(m, invoice.id, invoice)),
      (manager, { id }) => manager.transaction((m) => updateNothing(m, id).then(() => m.save(note(m, id)))),
      (manager, { id }) => manager.transaction((m) => m.delete(Line, -id).then(() => m.save(note(m, id)))),
    ];
    for (const write of writes)
      for (const kind of ['is unaware', 'knows of its loss', 'has an old token'] as const)
        expect(await stale(write, observer, kind)).toMatchObject({ ...COMMITTED, isReported: true });
  });

  it('is not needed in unfenced(), or by a transaction that has written nothing', async () => {
    const log: Write = (m, invoice) => unfenced('a failure log', () => m.save(note(m, invoice.id, invoice)));
    expect(await stale(log)).toMatchObject(COMMITTED);
    const nothingToDo: Write = (m, { id }) => transition(m.getRepository(Invoice), id, 'OPEN', 'PAID');
    expect(await stale(nothingToDo)).toMatchObject({ isStale: true, error: undefined });
  });

  it('is not needed by a cascade without the lock, also after its release', async () => {
    const id = await takeovers.seed('PAID');
    const { manager } = owner.dataSource;
    await manager.save(note(manager, id, await load(id)));
    const released = deferred();
    const { saving } = await lock(id, async () => {
      const invoice = await load(id);
      return { saving: released.promise.then(() => manager.save(note(manager, id, invoice))) };
    });
    released.resolve();
    await saving;
    expect(await notes(id)).toBe(2);
  });

  it('takes expectedLockToken for the given row, and not for a cascade to another key', async () => {
    const [id, other] = [await takeovers.seed('OPEN'), await takeovers.seed('PAID')];
    const { manager } = owner.dataSource;
    const options = {
      data: { expectedLockToken: await owner.locks.withLock(`invoice:${id}`, ({ token }) => token) },
    };
    await manager.save(
      [Object.assign(await load(id), { status: 'PAID' }), note(manager, id, await load(other))],
      options,
    );
    const payLine = () =>
      manager.save([manager.create(Line, { id, status: 'OPEN' }), note(manager, id)], options);
    await payLine();
    await lock(id, () => Promise.resolve());
    await expect(payLine()).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await notes(id)).toBe(2);
  });

  it('is needed for the key that an update names, although another lock is still held', async () => {
    const other = await takeovers.seed('PAID');
    const write: Write = (manager, { id }) =>
      lock(other, () => manager.transaction((m) => updateNothing(m, id).then(() => m.save(note(m, id)))));
    expect(await stale(write)).toMatchObject(FENCED_OUT);
    expect(await stale(write, owner, 'knows of its loss')).toMatchObject({
      hasCommitted: false,
      error: { code: 'LEASE_LOST' },
    });
  });

  it('is pinned before the record of a transactional call commits', async () => {
    const store = typeormIdempotencyStore({ dataSource: owner.dataSource });
    const calls = new IdempotencyService({ store, fences: owner.locks.fences });
    const pay: Write = (_, invoice) =>
      calls.runOnce(`pay ${invoice.id}`, { transactional: true }, async ({ manager }) => {
        await (manager as EntityManager).save([invoice, note(owner.dataSource.manager, invoice.id)]);
      });
    try {
      const id = await takeovers.seed('PAID');
      const rightful = (one: number) => lock(one, async () => pay(owner.dataSource.manager, await load(one)));
      await rightful(id);
      await rightful(id);
      expect(await notes(id)).toBe(1);
      expect(await stale(pay)).toMatchObject(FENCED_OUT);
      await rightful(id + 1);
      expect(await notes(id + 1)).toBe(1);
    } finally {
      await calls.close({ graceMs: 0 });
    }
  });

  it.each(['PAID', 'VOID'])(
    'gives an error that admits the rows of a save() to %s without a transaction',
    async (status) => {
      const run = await stale((m, invoice) =>
        m.save([Object.assign(invoice, { status }), note(m, invoice.id)], { transaction: false }),
      );
      expect(run).toMatchObject({ hasCommitted: true, error: { code: 'FENCED_OUT' } });
      expect(run.error?.message).toContain('any other rows that it has written stay');
      expect(run.error?.message).not.toMatch(/nothing was written|will not commit/i);
    },
  );

  it('rejects a row that was read before the lock before any row is written', async () => {
    const id = await takeovers.seed('OPEN');
    const early = Object.assign(await load(id), { status: 'PAID' });
    await takeovers.plain.repository(Invoice).update(id, { status: 'PAID' });
    const { manager } = owner.dataSource;
    await expect(lock(id, () => manager.save([early, note(manager, id)]))).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
    });
    expect(await notes(id)).toBe(0);
  });

  it.each<[string, Write]>([
    ['an unchanged save()', (m, invoice) => m.save(invoice)],
    ['a delete() that matches nothing', (m, { id }) => m.delete(Invoice, { id, status: 'VOID' })],
  ])('stops a stale owner at %s, and commits nothing although the error is caught', async (_, write) => {
    const seen: string[] = [];
    const run = await stale((manager, invoice) =>
      manager.transaction(async (m) => {
        await m.save(note(m, invoice.id));
        seen.push(
          await write(m, invoice).then(
            () => 'mail',
            ({ code }: { code: string }) => code,
          ),
        );
      }),
    );
    expect(seen).toEqual(['FENCED_OUT']);
    expect(run).toMatchObject(FENCED_OUT);
  });

  it('costs no statement if a guard has passed a row', async () => {
    const writes: Write[] = [
      (m, { id }) => m.update(Invoice, id, { status: 'PAID' }),
      (m, { id }) => m.update(Line, { invoiceId: id }, { status: 'PAID' }),
      (m, { id }) => m.update(Invoice, id, { status: 'PAID' }).then(() => updateNothing(m, id)),
      (m, { id }) => m.delete(Line, { invoiceId: id }),
      (m, { id }) => m.save(m.create(Item, { id, status: 'PAID' })),
      (m, invoice) =>
        m.save(Object.assign(invoice, { status: 'PAID', items: [{ id: invoice.id, status: 'OPEN' }] })),
      (m, invoice) => m.softRemove(invoice),
      (m, invoice) =>
        m.save([
          Object.assign(invoice, { status: 'PAID' }),
          m.create(Line, { id: invoice.id, invoiceId: invoice.id }),
        ]),
      (m, invoice) => m.save(Object.assign(invoice, { status: 'PAID' })).then((saved) => m.save(saved)),
    ];
    fenceReads();
    for (const write of writes) {
      const [id, outer] = [await takeovers.seed('OPEN'), await takeovers.seed('OPEN')];
      const inTransaction = () =>
        owner.dataSource.transaction(async (m) => {
          await write(m, await m.findOneByOrFail(Invoice, { id }));
          await m.save(note(m, id));
        });
      await lock(outer, () => lock(id, inTransaction));
      expect([String(write), fenceReads()]).toEqual([String(write), []]);
    }
  });

  it('costs one read for each unchanged save() or empty delete(), and one pin for all of them', async () => {
    const id = await takeovers.seed('PAID');
    const ids = Array.from({ length: 200 }, (_, i) => -1_000 * id - i);
    await takeovers.plain
      .repository(Line)
      .insert(ids.map((one) => ({ id: one, invoiceId: id, status: 'PAID' })));
    fenceReads();
    await lock(id, () =>
      owner.dataSource.transaction(async (m) => {
        await m.save([...(await m.findBy(Line, { id: In(ids) })), note(m, id)]);
        await updateNothing(m, id);
        await m.delete(Line, { id, status: 'VOID' });
      }),
    );
    expect([fenceReads().length, await notes(id)]).toEqual([3, 1]);
  });

  it('costs only the pin if save() has begun the transaction', async () => {
    const id = await takeovers.seed('PAID');
    const { manager } = owner.dataSource;
    fenceReads();
    await lock(id, async () => manager.save([await load(id), note(manager, id)]));
    expect([fenceReads().length, await notes(id)]).toEqual([1, 1]);
  });

  // A transaction of SQLite is the only writer, so no successor can begin during it.
  if (dialect === 'sqlite') return;

  it('keeps the successor waiting while COMMIT is sent', async () => {
    const program = {
      way: 'save(invoice)',
      unit: 'transaction()',
      owner: 'is unaware',
      status: 'PAID',
    } as const;
    expect(await takeovers.runStale(owner, { ...program, pause: 'while COMMIT is sent' })).toMatchObject({
      isStale: false,
    });
  });

  it('is not pinned in a READ ONLY transaction, even if that calls a function', async () => {
    const id = await takeovers.seed('PAID');
    const runner = owner.dataSource.createQueryRunner();
    const readOnly = () => runner.query('SET TRANSACTION READ ONLY');
    const saved = lock(id, async () => {
      if (dialect === 'mysql') await readOnly();
      return runner.manager.transaction(async (m) => {
        if (dialect === 'postgres') await readOnly();
        await m.query(
          dialect === 'postgres' ? 'SELECT pg_catalog.pg_postmaster_start_time()' : 'SELECT SOUNDEX(1)',
        );
        return m.save(await m.findOneByOrFail(Invoice, { id }));
      });
    });
    await expect(saved.finally(() => runner.release())).resolves.toMatchObject({ id });
  });

  it('is needed after a write in a database function', async () => {
    const insert = `INSERT INTO payment (reference, payer) VALUES (invoice_id, '${STALE}');`;
    const body =
      dialect === 'postgres' ? `LANGUAGE sql AS $$ ${insert} SELECT 1 $$` : `BEGIN ${insert} RETURN 1; END`;
    await takeovers.plain.dataSource.query(`CREATE FUNCTION pay(invoice_id int) RETURNS int ${body}`);
    const write: Write = (manager, { id }) =>
      manager.transaction((m) => updateNothing(m, id).then(() => m.query(`SELECT pay(${id})`)));
    expect(await stale(write)).toMatchObject(FENCED_OUT);
  });

  if (dialect !== 'postgres') return;

  describe('of a rightful owner who cannot pin it', () => {
    /** Sends `before`, saves an unchanged invoice and a note, and sends `after`. Returns how many notes have committed. */
    async function saveBetween(before: string[], after: string[]): Promise<number> {
      const id = await takeovers.seed('PAID');
      await lock(id, () =>
        owner.dataSource.transaction(async (m) => {
          for (const sql of before) await m.query(sql);
          await m.save([await m.findOneByOrFail(Invoice, { id }), note(m, id)]);
          for (const sql of after) await m.query(sql);
        }),
      );
      return notes(id);
    }
    const failure = (code: string, advice: string) => ({ code, message: expect.stringContaining(advice) });

    it.each(['before', 'after'])('names the grant for a role that is set %s the save()', async (when) => {
      const admin = takeovers.plain.dataSource;
      const role = `clerk_${process.pid}`;
      await admin.query(
        `CREATE ROLE ${role}; GRANT SELECT ON invoice, lock_fence TO ${role}; GRANT ALL ON payment, payment_id_seq TO ${role}`,
      );
      const setRole = [`SET LOCAL ROLE ${role}`];
      const save = () => (when === 'before' ? saveBetween(setRole, []) : saveBetween([], setRole));
      try {
        await expect(save()).rejects.toMatchObject(failure('42501', 'Grant SELECT and UPDATE'));
        await admin.query(`GRANT SELECT, UPDATE ON lock_fence TO ${role}`);
        expect(await save()).toBe(1);
      } finally {
        await admin.query(`DROP OWNED BY ${role}; DROP ROLE ${role}`);
      }
    });

    it.each([
      [
        'SET LOCAL search_path = tenant',
        '42P01',
        'in the search_path',
        ['SET LOCAL search_path = tenant, public'],
      ],
      ['SET TRANSACTION READ ONLY', '25006', 'a transaction of its own', []],
    ])('names the fix for a later %s', async (sql, code, advice, advised) => {
      await expect(saveBetween([], [sql])).rejects.toMatchObject(failure(code, advice));
      expect(await saveBetween([], advised)).toBe(1);
    });

    it('adds no advice to an error that no setting has caused', async () => {
      const rename = 'ALTER TABLE lock_fence RENAME owner_id TO other';
      await expect(saveBetween([], [rename])).rejects.toMatchObject({
        code: '42703',
        message: 'column "owner_id" does not exist',
      });
    });

    it('names the fix if it has replaced its expected token by taking that lock', async () => {
      const id = await takeovers.seed('PAID');
      const expectedLockToken = await owner.locks.withLock(`invoice:${id}`, ({ token }) => token);
      const save = async (m: EntityManager, token: number) =>
        m.save([await load(id), note(m, id)], { data: { expectedLockToken: token } });
      const takeLock = () => owner.locks.withLock(`invoice:${id}`, ({ token }) => token);
      await expect(
        owner.dataSource.transaction((m) => save(m, expectedLockToken).then(takeLock)),
      ).rejects.toMatchObject(failure('FENCED_OUT', 'commit before you take the lock'));
      const token = await takeLock();
      await owner.dataSource.transaction((m) => save(m, token)).then(takeLock);
      expect(await notes(id)).toBe(1);
    });
  });

  it('is pinned again after a rollback to a savepoint has released it', async () => {
    const way = 'update() in a savepoint that is rolled back';
    const run = await takeovers.replace(
      owner,
      { owner: 'is unaware', status: 'OPEN' },
      ({ id, withLock, pause }) =>
        withLock(() =>
          owner.dataSource.transaction(async (m) => {
            await WAYS[way].write(m, { id, invoice: await load(id), payment: note(m, id), isGuarded: true });
            await pause();
          }),
        ),
    );
    expect(run).toMatchObject(FENCED_OUT);
  });

  it('does not fail a REPEATABLE READ transaction that is only reported', async () => {
    const observer = await takeovers.addOwner({ mode: 'observe' });
    const program = {
      way: 'save(payment), with a cascade to its invoice',
      unit: 'REPEATABLE READ',
      owner: 'is unaware',
      status: 'PAID',
    } as const;
    expect(await takeovers.runStale(observer, { ...program, pause: 'after its read' })).toMatchObject({
      ...COMMITTED,
      isReported: true,
    });
  });
});

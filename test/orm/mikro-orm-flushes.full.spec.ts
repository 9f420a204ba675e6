/* What the caller's entity manager does around a fenced transaction or a lock. */
import type { Collection, EntityManager, MikroORM } from '@mikro-orm/postgresql';
import { type FencedDatabase, mikroOrmAdapter } from 'nestjs-distributed-lock/orm';

import { type Bank, gate } from './bank.js';
import { adapterContract } from './contract.js';
import { driver, mikroOrmPackage } from './libraries.js';
import { collectWarnings, warning } from './warnings.js';

interface Payment {
  id?: number;
  status: string;
  details: { attempts: number };
  createdAt: Date;
  related: Collection<Payment>;
  refunds?: Payment;
}

type Context = 'request' | 'global' | 'fork';
const CONTEXTS: Context[] = ['request', 'global', 'fork'];

const banksWithTables = new WeakSet<Bank>();

async function setUp(bank: Bank, version: 6 | 7, context: Context) {
  const mikro = await mikroOrmPackage(version);
  const Payment: InstanceType<typeof mikro.EntitySchema<Payment>> = new mikro.EntitySchema<Payment>({
    name: 'Payment',
    properties: {
      id: { type: 'number', primary: true },
      status: { type: 'string' },
      details: { type: 'json' },
      createdAt: { type: 'Date' },
      related: { kind: 'm:n', entity: () => Payment, owner: true },
      refunds: { kind: 'm:1', entity: () => Payment, nullable: true, deleteRule: 'set null' },
    },
  });
  const drivers = {
    postgres: mikro.PostgreSqlDriver,
    mysql: mikro.MySqlDriver,
    mariadb: mikro.MariaDbDriver,
  };
  const orm: MikroORM = await Object.getPrototypeOf(mikro.MikroORM).init({
    driver: drivers[bank.kind as keyof typeof drivers],
    clientUrl: bank.url,
    entities: [Payment],
    ensureDatabase: false,
    allowGlobalContext: context === 'global',
  });
  bank.afterTest(() => orm.close());
  if (!banksWithTables.has(bank)) await orm.schema.execute(await orm.schema.getCreateSchemaSQL());
  banksWithTables.add(bank);
  await bank.admin.query('DELETE FROM payment');
  const replica = await bank.replica({ adapter: mikroOrmAdapter(orm) });
  const em = context === 'fork' ? orm.em.fork() : orm.em;
  const { key } = await bank.account();
  return {
    em,
    db: replica.db as FencedDatabase<EntityManager>,
    warnings: collectWarnings(bank),
    inContext: (work: () => Promise<unknown>) =>
      context === 'request' ? mikro.RequestContext.create(em, work) : work(),
    locked: (work: () => unknown) => replica.locks.withLock(key, { transaction: em }, work),
    create: (manager: EntityManager, status = 'PENDING') =>
      manager.create(Payment, { status, details: { attempts: 0 }, createdAt: new Date() }),
    load: (manager: EntityManager, { id }: Payment) => manager.findOneOrFail(Payment, { id }),
    paid: async () => (await bank.admin.query("SELECT id FROM payment WHERE status = 'PAID'")).length,
  };
}

type Program = (app: Awaited<ReturnType<typeof setUp>>, payment: Payment) => Promise<unknown>;
const pay = (payment: Payment) => Object.assign(payment, { status: 'PAID' });

/** Each gets a payment that a fenced transaction has returned, and leaves one paid row. */
const SAVED: Record<string, Program> = {
  'loaded again': ({ db, load }, payment) => db.transaction((tx) => load(tx, payment).then(pay)),
  persisted: ({ em }, payment) => em.persist(pay(payment)).flush(),
  'reached by a cascade': async ({ em, create }, payment) => void (create(em).refunds = pay(payment)),
  'persisted in the next transaction': ({ db }, payment) => db.transaction((tx) => tx.persist(pay(payment))),
  'flushed before the transaction': async ({ db, em, load }, payment) => {
    pay(await load(em, payment));
    await em.flush();
    await db.transaction((tx) => load(tx, payment));
  },
  'created before, and persisted inside': async ({ db, em, create }) => {
    const created = create(em, 'PAID');
    await db.transaction((tx) => tx.persist(created));
  },
  'pending around an independent transaction': ({ db, create }) =>
    db.transaction((tx) => (create(tx, 'PAID'), db.transaction(() => undefined, { independent: true }))),
  'given a related payment': ({ db, load, create }, payment) =>
    db.transaction(async (tx) => (await load(tx, payment)).related.add(create(tx, 'PAID'))),
};

type Case = [name: string, subject: string, contexts: Context[], program: Program];

const FLUSHED: Case[] = [
  ['a changed column', 'Payment.status', CONTEXTS, ({ em }, one) => (pay(one), em.flush())],
  [
    'a change inside JSON',
    'Payment.details',
    ['request'],
    ({ em }, one) => ((one.details.attempts += 1), em.flush()),
  ],
  [
    'a changed collection',
    'Payment.related',
    ['request'],
    ({ em }, one) => (one.related.add(one), em.flush()),
  ],
];

/** These show only after a COMMIT, which must not look failed. */
const UNSAVED: Case[] = [
  [
    'a change in the next transaction',
    'Payment.status',
    CONTEXTS,
    ({ db }, one) => db.transaction(() => pay(one)),
  ],
  [
    'an entity created before the transaction',
    'new Payment',
    ['request'],
    ({ db, em, create }) => (create(em, 'PAID'), db.transaction(() => undefined)),
  ],
  [
    'an entity loaded before the transaction',
    'Payment.status',
    ['request'],
    ({ db, em, load }, one) => load(em, one).then((early) => db.transaction(() => pay(early))),
  ],
];

for (const version of [6, 7] as const)
  adapterContract(
    `MikroORM ${version}`,
    driver,
    ['postgres', 'mariadb', 'mysql'],
    [(bank) => unsavedChanges(bank, version), (bank) => locksBesideFlushes(bank, version)],
  );

function unsavedChanges(bank: Bank, version: 6 | 7): void {
  it('visits no more entities for a transaction as the identity map grows', async () => {
    const { db, em, create, locked, inContext } = await setUp(bank, version, 'request');
    await inContext(async () => {
      const map = em.getUnitOfWork().getIdentityMap();
      let visits = 0;
      map[Symbol.iterator] = function* () {
        for (const entity of map.values()) yield ((visits += 1), entity);
      };
      const type = create(em.fork()).constructor as new () => Payment;
      const visitsWith = async (size: number) => {
        for (let id = 1; id <= size; id++) em.getReference(type, id);
        visits = 0;
        await locked(() => db.transaction(() => undefined));
        return visits;
      };
      expect([await visitsWith(1500), await visitsWith(3000)]).toEqual([1000, 1000]);
    });
  });

  const run = (app: Parameters<Program>[0], program: Program) =>
    app.inContext(() =>
      app.locked(async () => program(app, await app.db.transaction((tx) => app.create(tx)))),
    );

  it.each(CONTEXTS)('warns of no change that is saved, with a %s manager', async (context) => {
    const app = await setUp(bank, version, context);
    for (const [i, [name, program]] of Object.entries(SAVED).entries()) {
      await run(app, (...args) => program(...args).then(() => app.em.flush()));
      expect([name, await app.paid(), ...app.warnings()]).toEqual([name, i + 1]);
    }
  });

  for (const [name, subject, contexts, program] of FLUSHED)
    it.each(contexts)(`rejects a flush that would drop ${name}, with a %s manager`, async (context) => {
      await expect(run(await setUp(bank, version, context), program)).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining(subject),
      });
    });

  for (const [name, subject, contexts, program] of UNSAVED)
    it.each(contexts)(`warns once of ${name}, with a %s manager`, async (context) => {
      const app = await setUp(bank, version, context);
      await run(app, program);
      await run(app, program);
      expect([await app.paid(), ...app.warnings()]).toEqual([0, warning('ENTITY_CHANGE_NOT_SAVED', subject)]);
    });

  it('rejects a change that the request flushes after the lock', async () => {
    const { db, em, create, inContext, locked } = await setUp(bank, version, 'request');
    await inContext(async () => {
      pay((await locked(() => db.transaction((tx) => create(tx)))) as Payment);
      await expect(em.flush()).rejects.toThrow('Load the entity again in a new db.transaction()');
    });
  });
}

function locksBesideFlushes(bank: Bank, version: 6 | 7): void {
  /** Stops a flush inside its transaction. Returns the function that finishes it. */
  async function pausedFlush({ em, create }: Parameters<Program>[0]): Promise<() => Promise<void>> {
    const [paused, resumed, receipt] = [gate(), gate(), create(em, 'PAID')];
    em.getEventManager().registerSubscriber({
      afterCreate: ({ entity }) => (entity === receipt ? (paused.open(), resumed.opened) : undefined),
    });
    const flushed = em.flush();
    bank.afterTest(async () => resumed.open());
    await paused.opened;
    return () => (resumed.open(), flushed);
  }

  it.each(CONTEXTS)('accepts a lock that begins and ends beside flushes of a %s manager', async (context) => {
    const app = await setUp(bank, version, context);
    await app.inContext(async () => {
      let finish = await pausedFlush(app);
      await app.locked(async () => {
        await app.db.transaction((tx) => app.create(tx, 'PAID'));
        await finish();
        finish = await pausedFlush(app);
      });
      await finish();
    });
    expect([await app.paid(), ...app.warnings()]).toEqual([3]);
  });

  it('warns of a lock in a hook of the flush', async () => {
    const { em, create, locked, warnings } = await setUp(bank, version, 'fork');
    em.getEventManager().registerSubscriber({
      afterCreate: async () => void (await locked(() => undefined)),
    });
    await em.persist(create(em)).flush();
    expect(warnings()).toEqual([warning('TRANSACTION_UNTRACKED')]);
  });

  it('warns of a lock inside em.begin() during a flush, and rejects one after it', async () => {
    const app = await setUp(bank, version, 'fork');
    await app.em.begin();
    bank.afterTest(() => app.em.rollback());
    await app.locked(await pausedFlush(app));
    expect(app.warnings()).toEqual([warning('TRANSACTION_UNTRACKED')]);
    await expect(app.locked(() => undefined)).rejects.toMatchObject({ code: 'LOCK_INSIDE_TRANSACTION' });
  });
}

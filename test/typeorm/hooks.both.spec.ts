// What the guard does if TypeORM or the driver does not call one of its hooks.

import { Test } from '@nestjs/testing';
import { DistributedLockModule } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule, type GuardOptions } from 'nestjs-distributed-lock/typeorm';
import {
  DataSource,
  type QueryRunner,
  RelationQueryBuilder,
  SelectQueryBuilder,
  UpdateQueryBuilder,
} from 'typeorm';
import { Broadcaster } from 'typeorm/subscriber/Broadcaster.js';

import { describeOnEachDatabase } from '../support/databases.js';
import { Label } from '../support/invoices.js';
import { Owners, type Owner } from '../support/owners.js';
import { warningsIn } from '../../libs/distributed-lock/test/spied-warnings.js';

type Methods = Record<string, (...args: unknown[]) => unknown>;

/**
 * Simulates a TypeORM version that has renamed `method`: its `callers` bypass any override of it, and run the original.
 */
function rename(type: { prototype: object }, method: string, callers: readonly string[]) {
  const prototype = type.prototype as Methods;
  const hidden = prototype[method]!;
  for (const caller of callers) {
    const original = prototype[caller]!;
    jest.spyOn(prototype, caller).mockImplementation(function (this: Methods, ...args) {
      this[method] = hidden;
      return original.apply(this, args);
    });
  }
}

/** In observing mode, a missing hook only logs an error. */
const OBSERVING = { mode: 'observe' } as const;

const silence = (method: string) =>
  jest.spyOn(Broadcaster.prototype as unknown as Methods, method).mockImplementation();

/** Simulates a TypeORM version whose event lacks `databaseEntity`. */
function omitLoadedRow(method: string) {
  const prototype = Broadcaster.prototype as unknown as Methods;
  const broadcast = prototype[method]!;
  jest.spyOn(prototype, method).mockImplementation(function (this: Methods, ...args) {
    return broadcast.apply(this, args.slice(0, 3));
  });
}

describeOnEachDatabase('The hooks of the guard', (start, dialect) => {
  let owners: Owners;
  let warnings: jest.SpyInstance;

  beforeAll(async () => void (owners = await Owners.on(await start())));
  afterAll(() => owners.stop());
  beforeEach(() => void (warnings = jest.spyOn(process, 'emitWarning').mockImplementation()));
  afterEach(() => jest.restoreAllMocks());

  async function warningsOfFirstLock(owner?: Owner) {
    const { locks } = owner ?? (await owners.add(OBSERVING));
    await locks.withLock('invoice:1', () => undefined);
    return warnings.mock.calls.map(([text]) => String(text)).filter((text) => /Install .*TypeORM/.test(text));
  }

  it('all fire, and the self-test calls no subscriber of the application for a row', async () => {
    const owner = await owners.add();
    const seen = jest.fn();
    owner.dataSource.subscribers.push({
      afterLoad: seen,
      beforeInsert: seen,
      beforeUpdate: seen,
      beforeRemove: seen,
    });
    expect(await warningsOfFirstLock(owner)).toEqual([]);
    expect(seen).not.toHaveBeenCalled();
  });

  if (dialect !== 'postgres') return;

  it.each<[string, () => unknown, string]>([
    [
      'beforeUpdate',
      () => silence('broadcastBeforeUpdateEvent'),
      'save() and remove() carry no fencing token',
    ],
    ['afterLoad', () => silence('broadcastLoadEvent'), 'updates may be lost'],
    ['afterUpdate', () => omitLoadedRow('broadcastAfterUpdateEvent'), 'updates may be lost'],
    [
      'update().createUpdateExpression',
      () => rename(UpdateQueryBuilder, 'createUpdateExpression', ['getQuery']),
      'query builders carry no fencing token',
    ],
    [
      'executeEntitiesAndRawResults',
      () => rename(SelectQueryBuilder, 'executeEntitiesAndRawResults', ['getRawAndEntities']),
      'updates may be lost',
    ],
    [
      'createEntityManager',
      () => rename(DataSource, 'createEntityManager', ['createQueryRunner']),
      'statements of one call',
    ],
  ])('names the lost guarantee if TypeORM does not call %s', async (hook, remove, guarantee) => {
    remove();
    const logged = await warningsOfFirstLock();
    expect(logged).toEqual([expect.stringContaining(`did not call ${hook}. `)]);
    expect(warningsIn(warnings, 'PACKAGE_UNSUPPORTED')).toEqual([expect.stringContaining(guarantee)]);
  });

  it('fails the first lock if TypeORM sends its SELECTs in another way', async () => {
    rename(SelectQueryBuilder, 'loadRawResults', ['executeEntitiesAndRawResults']);

    await expect(warningsOfFirstLock(await owners.add())).rejects.toThrow(
      /did not call select\(\).loadRawResults.*whether a read under a lock was old/,
    );
  });

  it('names the lost guarantee if it cannot recognise the builder of a relation', async () => {
    const { prototype } = RelationQueryBuilder;
    const member = Object.getOwnPropertyDescriptor(prototype, 'addAndRemove')!;
    Reflect.deleteProperty(prototype, 'addAndRemove');
    const logged = await warningsOfFirstLock().finally(() =>
      Object.defineProperty(prototype, 'addAndRemove', member),
    );
    expect(logged).toEqual([expect.stringContaining('did not call relation().add, relation().remove. ')]);
  });

  it('names the lost guarantee if TypeORM reads its query cache in another way', async () => {
    expect(await warningsOfFirstLock(await owners.add(OBSERVING, { cache: true }))).toEqual([]);
    const prototype = SelectQueryBuilder.prototype as unknown as Methods;
    const load = prototype['loadRawResults']!;
    jest.spyOn(prototype, 'loadRawResults').mockImplementation(function (this: Methods, ...args) {
      return load.apply(this['cache']!(false), args);
    });
    expect(await warningsOfFirstLock(await owners.add(OBSERVING, { cache: true }))).toEqual([
      expect.stringContaining('did not call getFromCache, storeInCache. '),
    ]);
  });

  it('all fire if another package adds a query of its own to each read', async () => {
    const prototype = SelectQueryBuilder.prototype as unknown as Methods;
    const load = prototype['loadRawResults']!;
    jest.spyOn(prototype, 'loadRawResults').mockImplementation(async function (this: Methods, runner) {
      const [tenant] = await (runner as QueryRunner).query('SELECT current_user');
      return tenant && load.call(this, runner);
    });
    expect(await warningsOfFirstLock()).toEqual([]);
  });

  it('names the lost guarantee if statements go past the guard', async () => {
    const owner = await owners.add(OBSERVING);
    const { driver } = owner.dataSource;
    owner.dataSource.createQueryRunner = jest.fn((mode = 'master') => {
      const runner = (Object.getPrototypeOf(driver) as typeof driver).createQueryRunner.call(driver, mode);
      return Object.assign(runner, { manager: owner.dataSource.createEntityManager(runner) });
    });
    expect(await warningsOfFirstLock(owner)).toEqual([
      expect.stringContaining('do not wait for transactions'),
    ]);
  });

  it('names the lost guarantee if the driver hides the response to COMMIT', async () => {
    const { dataSource, locks } = await owners.add(OBSERVING);
    const pool = (dataSource.driver as unknown as { master: NodeJS.EventEmitter }).master;
    pool.on('acquire', (client: Methods) => {
      const query = (Object.getPrototypeOf(client) as Methods)['query']!.bind(client);
      client['query'] = (sql, ...rest) =>
        sql === 'ROLLBACK'
          ? (query(sql) as Promise<unknown>).then(() => ({ rows: [] }))
          : query(sql, ...rest);
    });
    expect(await warningsOfFirstLock({ locks } as Owner)).toEqual([
      expect.stringContaining('is recorded as done'),
    ]);
    expect(warningsIn(warnings, 'PACKAGE_UNSUPPORTED')).toHaveLength(1);
  });

  it.each(['COMMIT', '/* done */ commit;', 'END; SELECT 1'])(
    'sees that %j has rolled back, also without the event afterQuery',
    async (commit) => {
      silence('broadcastAfterQueryEvent');
      const { dataSource, locks } = await owners.add();
      const runner = dataSource.createQueryRunner();
      const outcome = locks.withLock('invoice:1', async () => {
        await runner.query('BEGIN');
        await runner.manager.insert(Label, { name: 'lost' });
        await runner.query('SELECT 1 / 0').catch(() => 'caught');
        await runner.query(commit);
      });
      await expect(outcome.finally(() => runner.release())).rejects.toMatchObject({
        name: 'RolledBackAtCommitError',
      });
      expect(await dataSource.manager.countBy(Label, { name: 'lost' })).toBe(0);
    },
  );

  // These tests come last, because booting a Nest application redirects the process's warnings to that application's
  // logger.
  it.each<[GuardOptions['mode'], RegExp]>([
    ['enforce', /^\[PACKAGE_UNSUPPORTED\] .* did not call afterInsert\. /],
    ['observe', /^booted$/],
  ])('decide the boot in mode %s, if one is missing', async (mode, expected) => {
    silence('broadcastAfterInsertEvent');
    const { dataSource } = await owners.add({ plain: true });
    const providers = [{ provide: DataSource, useValue: dataSource }];
    const app = await Test.createTestingModule({
      imports: [
        { module: class Database {}, global: true, providers, exports: [DataSource] },
        DistributedLockModule.forRoot({ store: 'memory:' }),
        DistributedLockTypeOrmModule.forRoot({ mode }),
      ],
    }).compile();
    app.useLogger(false);
    const outcome = await app.init().then(
      () => 'booted',
      (error: Error) => error.message,
    );
    await app.close().catch(() => undefined); // after a failed boot, Nest throws its error again
    expect(outcome).toMatch(expected);
  });
});

// What the guard does if TypeORM or the driver does not call one of its hooks.

import { SelectQueryBuilder, UpdateQueryBuilder } from 'typeorm';
import { Broadcaster } from 'typeorm/subscriber/Broadcaster.js';

import { describeOnEachDatabase } from '../support/databases.js';
import { Label } from '../support/invoices.js';
import { Owners, type Owner } from '../support/owners.js';

type Methods = Record<string, (...args: unknown[]) => unknown>;

/** As if a version of TypeORM had renamed `method`: its `callers` no longer call it under this name. */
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

const silence = (method: string) =>
  jest.spyOn(Broadcaster.prototype as unknown as Methods, method).mockImplementation();

describeOnEachDatabase('The hooks of the guard', (start, dialect) => {
  let owners: Owners;
  let warnings: jest.SpyInstance;

  beforeAll(async () => void (owners = await Owners.on(await start())));
  afterAll(() => owners.stop());
  beforeEach(() => void (warnings = jest.spyOn(process, 'emitWarning').mockImplementation()));
  afterEach(() => jest.restoreAllMocks());

  async function warningsOfFirstLock(owner?: Owner) {
    const { locks } = owner ?? (await owners.add());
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
  ])('names the lost guarantee if TypeORM does not call %s', async (hook, remove, guarantee) => {
    remove();
    const logged = await warningsOfFirstLock();
    expect(logged).toEqual([expect.stringContaining(`did not call ${hook}. `)]);
    expect(logged[0]).toContain(guarantee);
  });

  it('names the lost guarantee if statements go past the guard', async () => {
    const owner = await owners.add();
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
    const { dataSource, locks } = await owners.add();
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
});

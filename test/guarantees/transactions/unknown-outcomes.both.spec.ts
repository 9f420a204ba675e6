import { type EntityManager, QueryFailedError } from 'typeorm';

import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { fencedTransaction } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { until } from '../../support/eventually.js';
import { Label } from '../../support/invoices.js';
import { Owners, type Owner } from '../../support/owners.js';

const UNKNOWN = { code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' };

describeOnDatabases(['postgres', 'mariadb'], 'A TypeORM call whose connection fails', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;
  let calls: IdempotencyService;
  let lastId = 0;
  let name: string;
  let key: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add();
    calls = new IdempotencyService({ store: memoryIdempotencyStore(), fences: owner.locks.fences });
  });
  beforeEach(() => {
    [name, key] = [`label ${++lastId}`, `invoice:${lastId}`];
  });
  afterEach(() => jest.restoreAllMocks());
  afterAll(async () => {
    await calls.close({ graceMs: 0 });
    await owners.stop();
  });

  const once = (work: () => Promise<unknown>) =>
    calls.runOnce(name, { onCrash: 'reject' }, () => work().then(() => 'done'));
  const insert = (manager: EntityManager) => manager.insert(Label, { name });
  const rows = () => owner.repository(Label).countBy({ name });

  /** The next such statement is carried out, and its response is lost. */
  async function loseResponse(pattern: RegExp): Promise<void> {
    const runner = owner.dataSource.createQueryRunner();
    await runner.release();
    const prototype = Object.getPrototypeOf(runner) as typeof runner;
    const query = prototype.query as (...args: unknown[]) => Promise<unknown>;
    let isArmed = true;
    jest.spyOn(prototype, 'query').mockImplementation(async function (this: unknown, ...args: unknown[]) {
      const result = await query.apply(this, args);
      if (!isArmed || !pattern.test(String(args[0]))) return result;
      isArmed = false;
      throw new QueryFailedError(
        String(args[0]),
        [],
        Object.assign(new Error('reset'), { code: 'ECONNRESET' }),
      );
    } as never);
  }

  it.each<[string, RegExp, () => Promise<unknown>]>([
    ['transaction()', /^COMMIT/, () => owner.dataSource.transaction(insert)],
    ['an autocommitted write', /^INSERT/, () => insert(owner.dataSource.manager)],
  ])(
    'counts the lost response of %s as a crash, even if the body wraps the error',
    async (_, pattern, write) => {
      await loseResponse(pattern);
      const wrapping = () =>
        write().catch((cause: unknown) => Promise.reject(new Error('failed', { cause })));
      await expect(once(wrapping)).rejects.toMatchObject({
        cause: { name: 'QueryFailedError', outcome: 'unknown' },
      });
      await expect(once(write)).rejects.toMatchObject(UNKNOWN);
      expect(await rows()).toBe(1);
    },
  );

  it('frees the record after a lost read, and after a write that the server has rejected', async () => {
    await loseResponse(/^SELECT COUNT/);
    await expect(once(rows)).rejects.not.toHaveProperty('outcome');
    await insert(owner.dataSource.manager);
    await expect(once(() => insert(owner.dataSource.manager))).rejects.not.toHaveProperty('outcome');
    expect(await once(rows)).toBe('done');
  });

  it.each<[string, (work: (manager: EntityManager) => Promise<void>) => Promise<void>]>([
    ['fencedTransaction()', (work) => owner.locks.withLock(key, () => fencedTransaction(work))],
    ['the lock outside', (work) => owner.locks.withLock(key, () => owner.dataSource.transaction(work))],
    [
      'the transaction outside',
      (work) => owner.dataSource.transaction((manager) => owner.locks.withLock(key, () => work(manager))),
    ],
  ])('does not wait for hanging work once its session has ended, with %s', async (_, run) => {
    let resume!: () => void;
    const resumed = new Promise<void>((resolve) => (resume = resolve));
    let late: Promise<unknown> | undefined;
    const isPostgres = dialect === 'postgres';
    const hang = async (manager: EntityManager) => {
      await insert(manager);
      const [{ id }] = await manager.query(
        `SELECT ${isPostgres ? 'pg_backend_pid' : 'CONNECTION_ID'}() AS id`,
      );
      late = resumed.then(() => insert(manager));
      await owner.dataSource.query(isPostgres ? `SELECT pg_terminate_backend(${id})` : `KILL ${id}`);
      await late;
    };
    await expect(once(() => run(hang))).rejects.toMatchObject({
      name: 'SessionEndedError',
      outcome: 'unknown',
    });
    await until('the lock is free', () => owner.locks.runtime.leases.length === 0);
    await expect(once(() => run(hang))).rejects.toMatchObject(UNKNOWN);
    resume();
    await expect(late).rejects.toMatchObject({
      name: expect.stringMatching(/^(?:OutsideTransaction|QueryRunnerAlreadyReleased)Error$/),
    });
    expect(await rows()).toBe(0);
  });
});

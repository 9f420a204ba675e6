// Which idle limit the server sees in a guarded transaction, and what the caller sees when the session ends.
import { setTimeout as sleep } from 'node:timers/promises';

import type { EntityManager } from 'typeorm';

import { withAdvisoryLock, withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';

import { describeBehindPgBouncer, describeOnDatabases } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { Invoice } from '../../../support/invoices.js';
import { elsewhere, type Owner, type Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { overwriteApplicationName } from '../../../support/tracing-agent.js';
import { useTwoOwners } from '../../../support/two-owners.js';

const SETTING = 'idle_in_transaction_session_timeout';
const limitOf = async (manager: EntityManager) => (await manager.query(`SHOW ${SETTING}`))[0][SETTING];

let owners: Owners;
let first: Owner;
let second: Owner;
let id: string;
const receive: Parameters<typeof useTwoOwners>[1] = (fixture) => ({ owners, first, second, id } = fixture);
const pay = (manager: EntityManager) => manager.update(Invoice, { id }, { paid: 1 });
const paid = async () => (await second.repository(Invoice).findOneByOrFail({ id })).paid;

afterEach(() => jest.restoreAllMocks());

describeOnDatabases(['postgres'], 'The idle limit', (start) => {
  useTwoOwners(start, receive);

  it("of withAdvisoryLock() is the guard's idleLimitMs", async () => {
    const { dataSource } = await owners.add({ idleLimitMs: 45_000 });
    expect(await withAdvisoryLock('report', limitOf, { dataSource })).toBe('45s');
  });

  it('is set once in a transaction whose mark an agent overwrites', async () => {
    const sent = new SentStatements();
    const { dataSource, locks } = await owners.add({}, { logger: sent });
    await locks.withLock(`invoice:${id}`, { ttlMs: 90_000 }, async () => {
      overwriteApplicationName();
      sent.take();
      await dataSource.transaction(async (manager) => {
        await pay(manager);
        await pay(manager);
        expect(sent.take().filter((sql) => sql.includes(SETTING))).toHaveLength(1);
        expect(await limitOf(manager)).toBe('1min');
      });
    });
  });

  it('does not concern a prepared transaction without a lock', async () => {
    const preparing = first.dataSource.transaction((manager) => manager.query("PREPARE TRANSACTION 'a'"));
    await expect(preparing).rejects.toThrow('prepared transactions are disabled');
  });

  it.each([
    ['enforce', ['call ended', 'work ended']],
    ['observe', ['work ended', 'call ended']],
  ] as const)('with a session that has ended, mode %s gives %j', async (mode, expected) => {
    const { dataSource, locks } = await owners.add({ mode });
    const [callEnded, workEnded] = [deferred(), deferred()];
    const order: string[] = [];
    const work = async (manager: EntityManager) => {
      await pay(manager);
      const [{ pid }] = await manager.query('SELECT pg_backend_pid() AS pid');
      await elsewhere(() => second.dataSource.query('SELECT pg_terminate_backend($1)', [pid]));
      await (mode === 'enforce' ? callEnded.promise : sleep(600));
      order.push('work ended');
      workEnded.resolve();
    };
    await locks
      .withLock(`invoice:${id}`, () => dataSource.transaction(work))
      .catch(() => order.push('call ended'));
    callEnded.resolve();
    await workEnded.promise;
    expect({ order, paid: await paid() }).toEqual({ order: expected, paid: 0 });
  });
});

describeBehindPgBouncer('The idle limit', (start) => {
  useTwoOwners(start, receive);

  it('begins with a lock that is taken inside the transaction', async () => {
    const limits = await first.dataSource.transaction(async (manager) => [
      await limitOf(manager),
      await first.locks.withLock(`invoice:${id}`, { ttlMs: 90_000 }, () => limitOf(manager)),
    ]);
    expect(limits).toEqual(['0', '1min']);
  });

  it('is ten seconds under a received token', async () => {
    await second.locks.withLock(`invoice:${id}`, () => undefined); // the self-test finds the pooler
    const { key, token } = await owners.hold(first, `invoice:${id}`);
    expect(await withExpectedLockToken({ [key]: token }, () => second.dataSource.transaction(limitOf))).toBe(
      '10s',
    );
  });

  it('ends the transaction of a live owner if the application has set it', async () => {
    const { dataSource, locks, events } = await owners.add({ idleLimitMs: 1_000 });
    const isEnded = () => events.some(({ type }) => type === 'session-terminated');
    const call = locks.withLock(`invoice:${id}`, () =>
      dataSource.transaction((manager) => pay(manager).then(() => until('the session ends', isEnded))),
    );
    await expect(call).rejects.toThrow('idle');
    expect(await paid()).toBe(0);
  });
});

describeOnDatabases(['mariadb'], 'The idle limit', (start) => {
  useTwoOwners(start, receive);

  it('does not stay in a session whose BEGIN fails while the next statement connects', async () => {
    const { dataSource, locks } = await owners.add({}, { poolSize: 1 });
    const show = () => dataSource.query('SELECT @@SESSION.wait_timeout AS seconds');
    const before = await show();
    await locks.withLock(`invoice:${id}`, async () => {
      const runner = dataSource.createQueryRunner();
      const connect = runner.connect.bind(runner);
      const failed = deferred();
      jest
        .spyOn(runner, 'connect')
        .mockImplementation(() => failed.promise.then(connect))
        .mockImplementationOnce(connect);
      const beginning = runner.query('START TRANSACTION READ NOTHING').finally(failed.resolve);
      const outcomes = await Promise.allSettled([beginning, runner.query('SELECT 1')]);
      await runner.release();
      expect(outcomes).toMatchObject([{ reason: { code: 'ER_PARSE_ERROR' } }, { status: 'fulfilled' }]);
    });
    expect(await show()).toEqual(before);
  });
});

// A transactional call renews its record through other connections than that of its transaction. If that one goes
// silent, the call must not keep the record for ever.
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';

import { CurrentManager, IdempotencyService, Idempotent, Locked, memoryStore } from 'nestjs-distributed-lock';
import type { EntityManager, TransactionStartEvent } from 'typeorm';

import { type DatabaseKind, describeOnDatabases, describeOnMySqlDatabases } from '../support/databases.js';
import { until } from '../support/eventually.js';
import { Opened } from '../support/opened.js';
import { FaultyNetwork, type RequestFilter, STEPS } from './faulty-network.js';
import { runsOn } from './libraries.js';
import { newConnectionName, ORMS, ORMS_IN_ROTATION, startModule } from './payment-app.js';
import { type SweepDatabase, useSweepDatabase } from './sweep/replica.js';

const LEASE_MS = 3_000;
const RENEWED = { transactional: { isolation: 'READ COMMITTED' }, leaseMs: LEASE_MS, waitMs: 0 } as const;
const opened = new Opened();
let lastId = 0;

class Fees {
  @Idempotent('fee:<0>', RENEWED)
  @Locked('account:<0>')
  async book(_id: number, @CurrentManager() _manager?: unknown): Promise<string> {
    return 'booked';
  }

  @Idempotent('check:<0>', RENEWED)
  @Locked('account:<0>', { maxHoldMs: LEASE_MS })
  async check(_id: number, @CurrentManager() manager?: EntityManager): Promise<void> {
    await manager!.query("SELECT 'of the work'");
  }
}

/** An application whose pool has one connection. */
async function startApp({ kind, url }: SweepDatabase, orm: string) {
  const network = await FaultyNetwork.to(url);
  const servers = {
    kind,
    url,
    poolUrl: network.url,
    lockStore: memoryStore(),
    poolSize: 1,
    idleLimitMs: 600_000,
    hasTransactionalCalls: true,
  };
  const name = newConnectionName();
  const wiring = await ORMS[orm]!(servers, name);
  const { module } = await startModule(servers, wiring, name, Fees);
  opened.server(network);
  opened.atEnd(() =>
    network
      .reset()
      .then(() => module.close())
      .finally(() => wiring.close()),
  );
  const calls = module.get(IdempotencyService);
  return { network, wiring, calls, fees: module.get(Fees), id: (lastId += 1), key: `fee:${lastId}` };
}

/** The others use the driver `mariadb`, which does not show its running statement. */
function hasBeginTimeout(orm: string, kind: DatabaseKind): boolean {
  const others = ['Prisma', ...(kind === 'mariadb' ? ['Sequelize', 'MikroORM 6'] : [])];
  return runsOn(orm, kind) && !others.includes(orm);
}

describeOnMySqlDatabases('A transactional call', (start, _dialect, kind) => {
  const database = useSweepDatabase(start, kind);
  const orms = ORMS_IN_ROTATION.filter((orm) => hasBeginTimeout(orm, kind));

  it.each<readonly [string, string, RequestFilter]>([
    ...orms.map((orm) => [orm, 'BEGIN', STEPS.BEGIN] as const),
    ['TypeORM', 'the idle limit', (chunk: Buffer) => chunk.includes('LEAST(')],
    ['Kysely', 'the isolation level', (chunk: Buffer) => chunk.includes('isolation level')],
  ])('with %s frees its record if %s gets no response', async (orm, _statement, request) => {
    const { network, fees, id } = await startApp(database, orm);
    network.arm('silence', request);
    expect(await fees.book(id).catch(inspect)).toContain('closed');
    expect(await fees.book(id)).toBe('booked');
  });

  it('with Prisma frees its record after maxWait', async () => {
    const { network, wiring, fees, calls, id, key } = await startApp(database, 'Prisma');
    const prisma = wiring.main as { _engineConfig: { transactionOptions: { maxWait: number } } };
    prisma._engineConfig.transactionOptions.maxWait = 2_000; // Prisma's default
    network.arm('silence', 'BEGIN');
    await expect(fees.book(id)).rejects.toMatchObject({ code: 'P2028' });
    expect((await calls.inspect(key))?.state).not.toBe('running');
  });

  describe('with TypeORM', () => {
    const SLOW = `DO SLEEP(${(1.5 * LEASE_MS) / 1_000})`;

    async function startTypeOrm() {
      const app = await startApp(database, 'TypeORM');
      return { ...app, dataSource: (app.wiring.main as EntityManager).connection };
    }

    it('frees its record under an asynchronous wrapper of transaction()', async () => {
      const { network, calls, key, dataSource } = await startTypeOrm();
      const transaction = dataSource.transaction.bind(dataSource);
      const wrapper = jest
        .spyOn(dataSource, 'transaction')
        .mockImplementation((...args) => sleep(1).then(() => transaction(...args)));
      network.arm('silence', 'BEGIN');
      await expect(calls.runOnce(key, RENEWED, () => 'booked')).rejects.toThrow(/closed/);
      expect(wrapper).toHaveBeenCalledTimes(1);
    });

    it('loses its record at maxHoldMs if its work gets no response', async () => {
      const { network, fees, id, calls, dataSource } = await startTypeOrm();
      const stateOf = async () => (await calls.inspect(`check:${id}`))?.state;
      network.arm('silence', (chunk) => chunk.includes('of the work'));
      const outcome = fees.check(id).catch(() => 'failed');
      await until('the work hangs', () => network.hasStruck);
      expect(await stateOf()).toBe('running');
      await until('the record is free', async () => (await stateOf()) !== 'running');
      await network.reset();
      expect(await outcome).toBe('failed');
      await until('the pool has a new connection', () => dataSource.query('SELECT 1').then(Boolean));
    });

    it('waits for a slow statement of a subscriber', async () => {
      const { calls, key, dataSource } = await startTypeOrm();
      dataSource.subscribers.push({
        afterTransactionStart: ({ queryRunner }: TransactionStartEvent) => queryRunner.query(SLOW),
      });
      expect(await calls.runOnce(key, RENEWED, () => 'booked')).toBe('booked');
    });

    it("waits for a slow statement that the connection's last user has left running", async () => {
      const { calls, key, dataSource } = await startTypeOrm();
      const runner = dataSource.createQueryRunner();
      const slow = (await runner.connect()).promise().query(SLOW);
      await runner.release();
      const [result] = await Promise.all([calls.runOnce(key, RENEWED, () => 'booked'), slow]);
      expect(result).toBe('booked');
    });
  });
});

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql'],
  'A call whose COMMIT responds late',
  (start, _, kind) => {
    const database = useSweepDatabase(start, kind);

    it('reports no lost lease, although a renewal has found its record done', async () => {
      const { network, calls, key } = await startApp(database, 'the driver');
      const events: string[] = [];
      calls.subscribe(({ type }) => void events.push(type));
      const renew = calls.store.renew.bind(calls.store);
      jest.spyOn(calls.store, 'renew').mockImplementation(async (...args) => {
        const response = await renew(...args);
        if (response === 'lost') setTimeout(() => network.thaw(), 100);
        return response;
      });
      let signal!: AbortSignal;
      network.arm('late response', 'COMMIT');
      await calls.runOnce(key, RENEWED, (attempt) => void (signal = attempt.signal));
      expect([network.hasStruck, signal.aborted, events]).toEqual([true, false, ['claimed', 'completed']]);
    });
  },
);

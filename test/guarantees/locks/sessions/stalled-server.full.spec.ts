// Runs the README's service while its server makes statements wait, and counts its sessions from the server's side.
import { setTimeout as sleep } from 'node:timers/promises';

import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule } from 'nestjs-distributed-lock';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { eventually } from '../../../support/eventually.js';
import { inRotation } from '../../../support/rotation.js';
import { describeWithServers, startPgBouncer } from '../../../support/servers/index.js';
import { exportsOf } from '../../idempotency/payments/recipe-files.js';
import { type AtEnd, withCleanup } from './cleanup.js';
import { SERVERS, type Stall } from './stalls.js';

const STALL_SECONDS = Number(process.env['STALL_SECONDS'] ?? 25);
/** By then, the busy pools have reached their limit. A periodic statement may still open a connection later. */
const FILLED_AFTER_SECONDS = 15;
const LATE_CONNECTIONS = 3;
const UNAVAILABLE = /^STORE_UNAVAILABLE/;
/** A wait for a lock ends on the server, so only the other stalls take a pool to its limit. */
const AT_LIMIT = /^STORE_UNAVAILABLE.*still runs \d+ of our statements/;
const LOANS = 500;
const CALL_EVERY_MS = 100;
const APPLICATION_POOL = 2;

/** The bounds of the capacity page, without the purges, which do not run here. Each pool can have three more than its size. */
const OF_FENCE = 10 + 3 + 1;
const OF_RECORDS = 4 + 3;
const SETUPS = {
  'in the database': { bound: OF_FENCE + OF_RECORDS + (4 + 3) + 1, store: (url: string) => url },
  'behind PgBouncer': { bound: OF_FENCE + OF_RECORDS + (4 + 3) + 1, store: (url: string) => url },
  'of sessions': {
    bound: OF_FENCE + OF_RECORDS + 2 * (1 + 3),
    store: (url: string) =>
      url.replace('postgres:', 'postgres+advisory:').replace('mysql:', 'mysql+getlock:'),
  },
  elsewhere: { bound: OF_FENCE, store: () => 'memory:' },
};

const casesOn = (kind: keyof typeof SERVERS, setups: readonly (keyof typeof SETUPS)[]) =>
  Object.entries<Stall>(SERVERS[kind].stalls).flatMap(([name, stall]) =>
    setups.map((setup) => ({ kind, setup, name, stall })),
  );

const CASES = [
  ...inRotation(casesOn('postgres', ['in the database', 'behind PgBouncer', 'of sessions', 'elsewhere'])),
  ...inRotation(casesOn('mysql', ['in the database', 'of sessions', 'elsewhere'])),
  ...inRotation(casesOn('mariadb', ['in the database']), 0),
];

const typeOf = (url: string) => (url.startsWith('postgres') ? 'postgres' : 'mysql');
const connect = (url: string) => new DataSource({ type: typeOf(url), url, poolSize: 1 }).initialize();

/** Connects as a second application would, and reads the number of sessions in the shop's database, without the operator's. */
async function countSessions(serverUrl: string) {
  const reader = await connect(serverUrl);
  const sql =
    typeOf(serverUrl) === 'postgres'
      ? "SELECT pid FROM pg_stat_activity WHERE datname = 'shop' AND backend_type = 'client backend'"
      : "SELECT ID FROM information_schema.PROCESSLIST WHERE DB = 'shop'";
  return (await reader.query(sql).finally(() => reader.destroy())).length - 1;
}

let readme: Awaited<ReturnType<typeof exportsOf>>;
beforeAll(async () => {
  readme = await exportsOf('README.md');
});

async function startShop({ kind, setup }: (typeof CASES)[number], atEnd: AtEnd) {
  const server = await SERVERS[kind].start();
  atEnd(() => server.stop());
  const admin = await connect(server.url);
  await admin.query('CREATE DATABASE shop').finally(() => admin.destroy());
  const operator = await connect(new URL('/shop', server.url).href);
  atEnd(() => operator.destroy());
  await createLockTables(operator);
  const pooler = setup === 'behind PgBouncer' ? await startPgBouncer(server) : undefined;
  atEnd(() => pooler?.stop());

  const url = new URL('/shop', (pooler ?? server).url).href;
  const { Loan, Instalment, LoansService } = readme;
  @Module({
    imports: [
      TypeOrmModule.forRoot({
        type: typeOf(url),
        url,
        entities: [Loan, Instalment],
        synchronize: true,
        poolSize: APPLICATION_POOL,
      }),
      DistributedLockModule.forRoot({
        store: SETUPS[setup].store(url),
        namespace: `shop-${server.port}`,
      }),
      DistributedLockTypeOrmModule.forRoot(),
    ],
    providers: [LoansService],
  })
  class AppModule {}
  const app = await NestFactory.createApplicationContext(AppModule, { logger: false, abortOnError: false });
  atEnd(() => app.close());
  const loans = Array.from({ length: LOANS }, (_, id) => `('${id}', 0)`);
  await operator.query(`INSERT INTO loan (id, paid) VALUES ${loans.join()}`);
  const book = (payment: number): Promise<unknown> =>
    app.get(LoansService).book(String(payment % LOANS), `p${payment}`, 1);
  return { server, operator: operator.createQueryRunner(), book };
}

describeWithServers(['postgres', 'pgbouncer', 'mysql', 'mariadb'], "The README's service", () => {
  it.concurrent.each(CASES)('keeps its sessions bounded under $name on $kind, with locks $setup', (test) =>
    withCleanup(async (atEnd) => {
      const { server, operator, book } = await startShop(test, atEnd);
      const operate = async (statements: readonly string[] = []) => {
        for (const sql of statements) await operator.query(sql);
      };
      await operate(test.stall.prepare);
      await book(0);

      await operate(test.stall.begin);
      const calls = [Promise.resolve('booked')];
      const call = () =>
        book(calls.length).then(
          () => 'booked',
          ({ code, message }) => `${code}: ${message}`,
        );
      const traffic = setInterval(() => calls.push(call()), CALL_EVERY_MS);
      const counts: (number | string)[] = [];
      for (let second = 0; second < STALL_SECONDS; second += 1)
        counts.push((await Promise.all([countSessions(server.url).catch(String), sleep(1_000)]))[0]);
      clearInterval(traffic);
      await operate(test.stall.end);
      const outcomes = await Promise.all(calls);

      expect(counts.filter((count) => typeof count === 'string')).toEqual([]);
      const peakOf = (seconds: number) => Math.max(...counts.slice(0, seconds).map(Number));
      expect(peakOf(STALL_SECONDS)).toBeLessThanOrEqual(SETUPS[test.setup].bound + APPLICATION_POOL);
      expect(peakOf(STALL_SECONDS)).toBeLessThanOrEqual(peakOf(FILLED_AFTER_SECONDS) + LATE_CONNECTIONS);
      expect(outcomes).toContainEqual(
        expect.stringMatching(test.name.includes('lock') ? UNAVAILABLE : AT_LIMIT),
      );
      // Each client retries until its payment is confirmed.
      for (const payment of outcomes.keys()) await eventually(() => book(payment));
      const [ledger] = await operator.query(
        'SELECT sum(paid) AS paid, (SELECT count(*) FROM instalment) AS instalments FROM loan',
      );
      expect([Number(ledger.paid), Number(ledger.instalments)]).toEqual([calls.length, calls.length]);
    }),
  );
});

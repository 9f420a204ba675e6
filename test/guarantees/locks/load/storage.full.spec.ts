// Checks the section "Storage" of docs/reference/capacity.md on real servers.
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { Injectable } from '@nestjs/common';
import { Redis } from 'ioredis';
import { MongoClient } from 'mongodb';
import { Idempotent, Locked } from 'nestjs-distributed-lock';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { redisCommand } from '../../../support/servers/redis-command.js';
import { databaseAt } from '../../../support/store-places.js';
import { lockServers } from '../../../support/stores.js';
import { boot, outcomeOf } from './application.js';

const CALLS = 3_000;
const TABLES = ['idempotency_record', 'lock_lease'];
const page = readFileSync(join(REPOSITORY, 'docs/reference/capacity.md'), 'utf8');

@Injectable()
class LoansService {
  runs = 0;

  @Idempotent('instalment:<loanId>:<paymentId>', { waitMs: 0, outageWaitMs: 200 })
  @Locked('loan:<loanId>')
  book(loanId: string, paymentId: string, cents: number) {
    return Promise.resolve({ id: ++this.runs, loanId, paymentId, cents });
  }
}

async function bytesInRedis(url: string) {
  const redis = new Redis(url);
  const info = await redis.info('memory').finally(() => redis.disconnect());
  return [Number(/used_memory:(\d+)/.exec(info)![1]), 0];
}

async function bytesInSql(url: string) {
  const database = await databaseAt(url).initialize();
  const bytesOf = async (table: string) => {
    if (url.startsWith('postgres'))
      return database.query(`SELECT pg_total_relation_size('${table}') AS bytes`);
    return database.query(
      `SELECT COUNT(*) * @@innodb_page_size AS bytes FROM information_schema.innodb_buffer_page WHERE table_name LIKE '%${table}_'`,
    );
  };
  const results = await Promise.all(TABLES.map(bytesOf)).finally(() => database.destroy());
  return results.map(([{ bytes }]) => Number(bytes));
}

async function bytesInMongo(url: string) {
  const client = new MongoClient(url);
  const stats = Promise.all(TABLES.map((collStats) => client.db().command({ collStats })));
  return (await stats.finally(() => client.close())).map(({ size }) => Number(size));
}

for (const [title, kind, bytesAt] of [
  ['Redis', 'redis', bytesInRedis],
  ['PostgreSQL', 'postgres', bytesInSql],
  ['MariaDB', 'mariadb', bytesInSql],
  ['MongoDB', 'mongodb', bytesInMongo],
] as const)
  describeWithServers([kind], `calls on ${title}`, () => {
    const opened = new Opened();

    it('leave the bytes that the page gives, within a quarter', async () => {
      const server = lockServers.find((one) => one.kind === kind)!;
      const url = server.place(opened.server(await server.start()).port);
      const { service } = await boot(opened, LoansService, { store: url });
      const bookTen = () =>
        Promise.all(
          Array.from({ length: 10 }, (_, i) => service.book(`${service.runs + i}`, randomUUID(), 50)),
        );
      await bookTen();
      const before = await bytesAt(url);
      for (let calls = 0; calls < CALLS; calls += 10) await bookTen();
      const measured = (await bytesAt(url)).map((bytes, i) => Math.round((bytes - before[i]!) / CALLS));

      const cells = new RegExp(`^\\| ${title} +\\|(.+)\\|(.+)\\|$`, 'm').exec(page)!.slice(1);
      const stated = cells.map((cell) => Number(cell.replace(',', '')));
      expect(measured.filter((bytes, i) => Math.abs(bytes - stated[i]!) > bytes / 4)).toEqual([]);
    });
  });

describeWithServers(['redis'], 'a full Redis', () => {
  const opened = new Opened();

  it('replays completed calls, and rejects new ones until maxmemory is raised', async () => {
    const { url, port } = opened.server(await startRedis());
    const { service } = await boot(opened, LoansService, { store: url });
    const first = await service.book('1', 'first', 50);
    await redisCommand(port, 'CONFIG', 'SET', 'maxmemory', '1');
    expect(await outcomeOf(service.book('1', 'second', 50))).toBe('STORE_UNAVAILABLE');
    expect(await service.book('1', 'first', 50)).toEqual(first);
    await redisCommand(port, 'CONFIG', 'SET', 'maxmemory', '0');
    expect(await service.book('1', 'second', 50)).toMatchObject({ id: 2 });
  });
});

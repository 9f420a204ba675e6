// Runs the pool settings of docs/production/hosting.md, and the advice on tokens and connectors.

import { writeFileSync } from 'node:fs';
import { Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

import { PrismaPg } from '@prisma/adapter-pg';
import { FencedDatabase, installWriteTriggerSql, prismaAdapter } from 'nestjs-distributed-lock/orm';
import { sqlIdempotencyStore, sqlStore } from 'nestjs-distributed-lock/sql';
import { Connection, Pool } from 'pg';

import { generatedPrismaClient, type PrismaClient } from '../../../orm/prisma-client.js';
import { Opened } from '../../../support/opened.js';
import { runCommand } from '../../../support/processes/command-line.js';
import { freePort } from '../../../support/servers/free-port.js';
import { describeWithServers, startProxy, startRedis } from '../../../support/servers/index.js';
import {
  boot,
  GUIDE_POOLS,
  loadGuide,
  migrate,
  patchedExportsOf,
  PRISMA_POOLS,
  startHost,
} from './hosted-shop.js';

const CALLS = 300;
const CLIENTS = 20;

/** Includes refused logins, because it is a race whether one hits the application's pool and fails a call. */
async function failuresOf(call: (id: number) => Promise<unknown>): Promise<string[]> {
  const events = jest.spyOn(Connection.prototype, 'emit');
  const ids = Array.from({ length: CALLS }, (_, i) => i + 1).values();
  const failures: string[] = [];
  const client = async () => {
    for (const id of ids) {
      await sleep(Math.random() * 30); // calls in lockstep would share their statements
      await call(id).catch((error: unknown) => failures.push(String(error)));
    }
  };
  await Promise.all(Array.from({ length: CLIENTS }, client));
  const errors = events.mock.calls
    .filter(([name]) => name === 'errorMessage')
    .map(([, error]) => String(error));
  return [...failures, ...errors.filter((error) => error.includes('too many connections'))];
}

function loadPrismaPage(diff: string) {
  const client = JSON.stringify(generatedPrismaClient('postgresql'));
  return patchedExportsOf('docs/fencing/prisma.md', diff, (code) =>
    code.replace("'./generated/prisma/client.js'", client),
  );
}

describeWithServers(['postgres'], 'a user with CONNECTION LIMIT 15', () => {
  const opened = new Opened();
  let host: Awaited<ReturnType<typeof startHost>>;

  beforeEach(async () => {
    host = await startHost(opened);
    await migrate(CALLS);
    await host.admin.query(`
      ALTER ROLE billing_app CONNECTION LIMIT 15;
      CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
      INSERT INTO account SELECT id, 0 FROM invoice;
      GRANT ALL ON account TO billing_app`);
    for (const sql of installWriteTriggerSql('postgres', 'account', { key: 'account:<id>' }))
      await host.admin.query(sql);
    const network = opened.server(await startProxy(host.server.port));
    network.delayReplies(5);
    const url = host.url.replace(`:${host.server.port}`, `:${network.port}`);
    Object.assign(process.env, { DATABASE_URL: url, LOCK_STORE: url });
  });

  it('finishes all payments of the guide, from cold pools', async () => {
    const { BillingModule, BillingService } = await loadGuide(GUIDE_POOLS);
    const billing = (await boot(opened, BillingModule)).get(BillingService);
    expect(await failuresOf((id) => billing.pay(id, 'a', 'tok_visa'))).toEqual([]);
    expect(await host.count("invoice WHERE status = 'PAID'")).toBe(CALLS);
  });

  it("finishes all deposits of Prisma's page, from cold pools", async () => {
    const { AppModule, Accounts } = await loadPrismaPage(PRISMA_POOLS);
    const accounts = (await boot(opened, AppModule)).get(Accounts);
    expect(await failuresOf((id) => accounts.deposit(id, 7))).toEqual([]);
    expect(await host.count('account WHERE balance = 7')).toBe(CALLS);
  });

  describeWithServers(['redis'], 'and with locks on Redis', () => {
    it("finishes all deposits of Prisma's page without the last change, as the error says", async () => {
      process.env['LOCK_STORE'] = opened.server(await startRedis()).url;
      const withAllChanges = await loadPrismaPage(PRISMA_POOLS);
      await expect(boot(opened, withAllChanges.AppModule)).rejects.toThrow(/no option poolSize.*Remove it/);
      const { AppModule, Accounts } = await loadPrismaPage(PRISMA_POOLS.replace(/^-store:.*/ms, ''));
      const accounts = (await boot(opened, AppModule)).get(Accounts);
      expect(await failuresOf((id) => accounts.deposit(id, 7))).toEqual([]);
      expect(await host.count('account WHERE balance = 7')).toBe(CALLS);
    });
  });

  it("passes doctor with the page's sizes, but not with the defaults", async () => {
    const size = (option: string) => new RegExp(`${option}: (\\d+)`).exec(GUIDE_POOLS)![1]!;
    const doctor = (...sizes: string[]) => runCommand(['doctor', '--replicas', '1', ...sizes], host.url);
    expect(await doctor('--pool-size', size('poolSize'), '--app-pool-size', size('max'))).toMatchObject({
      code: 0,
    });
    expect(await doctor()).toMatchObject({ code: 1 });
  });

  it("connects through the password function and the stream of Prisma's pool", async () => {
    const { admin, server } = host;
    writeFileSync((await admin.query('SHOW hba_file')).rows[0].hba_file, 'host all all all password\n');
    await admin.query("ALTER ROLE billing_app PASSWORD 'token'; SELECT pg_reload_conf()");
    const stream = () => {
      const socket = new Socket();
      return Object.assign(socket, {
        connect: socket.connect.bind(socket, server.port, server.host, () => undefined),
      });
    };
    const password = jest.fn(async () => 'token');
    const nowhere = { host: server.host, port: await freePort() };
    const database = new Pool({ ...nowhere, user: 'billing_app', database: 'postgres', password, stream });
    opened.atEnd(() => database.end());
    const generated = await import(generatedPrismaClient('postgresql'));
    const prisma = new generated.PrismaClient({ adapter: new PrismaPg(database) });
    const locks = opened.service(sqlStore({ database }));
    const records = sqlIdempotencyStore({ database });
    const db = new FencedDatabase<PrismaClient>({
      adapter: prismaAdapter(prisma),
      database,
      keys: ['account:<id>'],
      locks,
    });
    opened.atEnd(() => Promise.all([records.close(), db.close()]));
    await Promise.all([locks.open(), records.open?.(), db.open()]);

    await locks.withLock('account:1', () =>
      db.transaction((tx) => tx.account.update({ where: { id: 1 }, data: { balance: 7 } })),
    );
    expect(await host.count('account WHERE balance = 7')).toBe(1);
    expect(password).toHaveBeenCalled();
  });
});

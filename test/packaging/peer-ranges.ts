import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { OLDEST_PEERS } from '../../libs/distributed-lock/test/setup-internals.js';
import { Opened } from '../support/opened.js';
import { inRotation } from '../support/rotation.js';
import { describeWithServers, startPostgres, startRedis } from '../support/servers/index.js';
import { npm, run, type PackedLibrary } from './packed-library.js';

/** Uses each peer once. Decorators are applied by hand, so it needs no compiler. */
const APPLICATION = `
  import 'reflect-metadata';
  import { Module } from '@nestjs/common';
  import { NestFactory } from '@nestjs/core';
  import { HealthCheckService, TerminusModule } from '@nestjs/terminus';
  import { DistributedLockModule, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
  import { LockHealthIndicator } from 'nestjs-distributed-lock/health';
  import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
  import 'nestjs-distributed-lock/dashboard';
  import { claimBatch, DistributedLockTypeOrmModule, FencedBy, guardDataSource, LockTokenColumn, readAndFence, unfenced } from 'nestjs-distributed-lock/typeorm';
  import { register } from 'prom-client';
  import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

  class Invoice {}
  PrimaryColumn('text')(Invoice.prototype, 'id');
  Column('text')(Invoice.prototype, 'status');
  LockTokenColumn()(Invoice.prototype, 'token');
  Reflect.decorate([Entity(), FencedBy('invoice:<id>')], Invoice);
  const dataSource = await new DataSource({ type: 'postgres', url: process.env.DATABASE, entities: [Invoice], synchronize: true }).initialize();
  const invoices = dataSource.getRepository(Invoice);

  let charges = 0;
  class Billing {
    async pay(id) {
      charges += 1;
      await invoices.save({ id, status: 'PAID' });
      return (await readAndFence(Invoice, id)).status;
    }
  }
  const pay = Object.getOwnPropertyDescriptor(Billing.prototype, 'pay');
  const decorated = Reflect.decorate([Idempotent('payment:<id>'), Locked('invoice:<id>')], Billing.prototype, 'pay', pay);
  Object.defineProperty(Billing.prototype, 'pay', decorated);

  const refuse = async () => { throw new Error('out of memory'); };
  const broken = { kind: 'broken', minTtlMs: 1, keepsReleasedKeys: false, tryAcquire: refuse, renew: refuse, release: refuse, async close() {} };

  class Database {}
  class App {}
  Module({
    imports: [
      { module: Database, global: true, providers: [{ provide: DataSource, useValue: dataSource }], exports: [DataSource] },
      DistributedLockModule.forRoot({ store: process.env.REDIS, stores: { sql: process.env.DATABASE, broken } }),
      DistributedLockTypeOrmModule.forRoot(),
      LockMetricsModule.forRoot({ registry: register, tracer: 'global' }),
      TerminusModule,
    ],
    providers: [Billing, LockHealthIndicator],
  })(App);
  const app = await NestFactory.createApplicationContext(App, { logger: ['fatal'], abortOnError: false });

  const responses = [await app.get(Billing).pay('1'), await app.get(Billing).pay('1')];
  const stale = await app.get(LockService).withLock('invoice:1', async () => {
    const other = await new DataSource({ type: 'postgres', url: process.env.DATABASE }).initialize();
    await other.query('UPDATE lock_fence SET token = token + 1; UPDATE invoice SET token = token + 1000000000');
    await other.destroy();
    await invoices.update({ id: '1' }, { status: 'STALE' });
  }).catch((error) => error.code);
  await unfenced('a repair', () => invoices.update({ id: '1' }, { status: 'PAID' }));
  const holder = dataSource.createQueryRunner();
  await holder.startTransaction();
  await holder.query('SELECT 1 FROM invoice FOR UPDATE');
  let claimed = 0;
  await claimBatch(invoices, { where: { status: 'PAID' }, limit: 1 }, async (batch) => (claimed = batch.length));
  await holder.rollbackTransaction();
  await holder.release();
  const checks = app.get(HealthCheckService);
  const check = (store) => checks.check([() => app.get(LockHealthIndicator).check('locks', { store, timeoutMs: 30000 })]);
  const { locks } = (await check('sql')).details;
  const outage = await check('broken').catch((error) => [error.getStatus(), error.getResponse().error.locks.status]);
  const measured = /hold_duration_seconds_count.* [1-9]/.test(await register.metrics());
  const replication = { master: { url: process.env.DATABASE }, slaves: [], defaultMode: 'master' };
  const replicated = await new DataSource({ type: 'postgres', replication, entities: [Invoice] }).initialize();
  const guard = async () => void guardDataSource(replicated, app.get(LockService));
  const replicas = await guard().then(() => 'accepted', (error) => /ignores replication.defaultMode/.test(error.message) && error.code);
  await app.close();
  await replicated.destroy();
  await dataSource.destroy();
  console.log(JSON.stringify({ responses, charges, stale, claimed, health: locks.status, outage, measured, replicas }));
`;

/** What the application prints if all is well. */
export const PAID_ONCE = {
  responses: ['PAID', 'PAID'],
  charges: 1,
  stale: 'FENCED_OUT',
  claimed: 0,
  health: 'up',
  outage: [503, 'down'],
  measured: true,
  replicas: 'accepted',
};

const VERSIONS = {
  lowest: (range: string) => /\d+\.\d+\.\d+/.exec(range)?.[0],
  newest: (range: string) => range.split('||').at(-1)?.trim(),
};

/** The version to install of each peer, at one end of its range. */
function peersAt(end: keyof typeof VERSIONS, { source }: PackedLibrary) {
  const { peerDependencies } = JSON.parse(readFileSync(join(source, 'package.json'), 'utf8'));
  const ranges = Object.entries<string>(peerDependencies).filter(([, range]) => range !== '*');
  for (const [name, oldest] of Object.entries(OLDEST_PEERS)) ranges.push([name, `>=${oldest}`]);
  return Object.fromEntries(ranges.map(([name, range]) => [name, VERSIONS[end](range)]));
}

/** Installs the library with these peers in a new project, and returns what the application prints. */
export async function payWith(
  peers: object,
  { folder, tarball }: PackedLibrary,
  opened: Opened,
  { npmFlags = [] as string[] } = {},
) {
  const project = mkdtempSync(join(folder, 'peers-'));
  writeFileSync(join(project, 'package.json'), '{}');
  writeFileSync(join(project, 'main.mjs'), APPLICATION);
  const packages = Object.entries(peers).map(([name, version]) => `${name}@${version}`);
  npm(['install', ...npmFlags, '--ignore-scripts', '--no-audit', tarball, ...packages], project);
  const urls = {
    REDIS: opened.server(await startRedis()).url,
    DATABASE: opened.server(await startPostgres()).url,
  };
  return JSON.parse(run(process.execPath, ['main.mjs'], project, urls));
}

export function describePeerRanges(packed: () => PackedLibrary): void {
  describeWithServers(['redis', 'postgres'], 'peer ranges', () => {
    const opened = new Opened();

    it.each(inRotation(['lowest', 'newest'] as const))(
      'works with the %s version of each peer',
      async (end) => {
        // At these ends, the peers rule out each other, through optional peers that are not used here.
        expect(
          await payWith(peersAt(end, packed()), packed(), opened, { npmFlags: ['--legacy-peer-deps'] }),
        ).toEqual({
          ...PAID_ONCE,
          replicas: end === 'lowest' ? 'LOCK_CONFIG_INVALID' : 'accepted',
        });
      },
    );
  });
}

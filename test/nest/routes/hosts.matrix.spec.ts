import { Controller, HostParam, Inject, Post } from '@nestjs/common';
import { Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import {
  createLockTablesSql,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import { exportsOf } from '../../guarantees/idempotency/payments/recipe-files.js';
import { describeWithServers, startPostgres, startRedis } from '../../support/servers/index.js';
import { Calls, type HttpApp } from '../idempotent/http-adapters.js';
import { Applications } from './applications.js';

@Entity('account')
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn('text') id!: string;
  @Column('int') orders!: number;
  @LockTokenColumn() lockToken!: number;
}

@Controller({ host: ':org.example.test' })
class Orders {
  constructor(@Inject(DataSource) private readonly database: DataSource) {}

  @Post('orders')
  @Locked('account:<org>')
  async create(@HostParam('org') org: string) {
    await this.database.manager.increment(Account, { id: org }, 'orders', 1);
    return org;
  }
}

describe.each(['Express', 'Fastify'] as const)(
  'a route with @HostParam() and no tenants, on %s',
  (adapter) => {
    @Controller({ host: ':org.example.test' })
    class Reports {
      @Inject(Calls) calls!: Calls;

      @Post('client-key')
      @Idempotent()
      byHeader(@HostParam('org') org: string) {
        return this.calls.run(org);
      }

      @Post('business-key')
      @Idempotent('summary')
      withoutHost(@HostParam() host: { org: string }) {
        return this.calls.run(host.org);
      }

      @Post('covered')
      covered(@HostParam('org') org: string) {
        return this.calls.run(org);
      }

      @Post('host-in-key')
      @Idempotent('report:<org>')
      withHost(@HostParam('org') org: string) {
        return this.calls.run(org);
      }

      @Post('shared')
      @Idempotent({ tenant: null })
      shared(@HostParam('org') org: string) {
        return this.calls.run(org);
      }
    }
    const apps = new Applications(adapter);

    it.each([
      ['/client-key', ['acme', 'beta', 'acme'], [201, 422, 201], 1],
      ['/business-key', ['acme', 'beta', 'acme'], [201, 422, 201], 1],
      ['/covered', ['acme', 'beta', 'acme'], [201, 422, 201], 1],
      ['/client-key', ['acme', 'ACME'], [201, 201], 1],
      ['/host-in-key', ['acme', 'beta', 'acme'], [201, 201, 201], 2],
      ['/shared', ['acme', 'beta'], [201, 201], 1],
    ])('%s answers the hosts %j with %j, and runs %i times', async (path, hosts, statuses, runs) => {
      const app = await apps.start([Reports]);
      const found = [];
      for (const org of hosts)
        found.push(
          (await app.send(path, { key: 'k', headers: { host: `${org}.example.test`, 'x-user': 'ann' } }))
            .status,
        );

      expect([found, app.calls.count]).toEqual([statuses, runs]);
    });
  },
);

describeWithServers(['redis', 'postgres'], 'adding tenants as docs/production/changes.md says', () => {
  describe.each(['Express', 'Fastify'] as const)('on %s', (adapter) => {
    const apps = new Applications(adapter);
    const order = async (app: HttpApp, org: string, key: string) =>
      (
        await app.send('/orders', {
          key,
          body: {},
          headers: { host: `${org}.example.test`, 'x-user': 'ann' },
        })
      ).text;

    it('separates the hosts and keeps fenced rows writable, but forgets earlier records', async () => {
      const { options, tenantFromHost } = await exportsOf('docs/locks/tenants.md');
      const store = apps.opened.server(await startRedis()).url;
      const { url } = apps.opened.server(await startPostgres());
      async function deploy(more: { idempotency?: object }) {
        const database = await new DataSource({
          type: 'postgres',
          url,
          entities: [Account],
          synchronize: true,
        }).initialize();
        apps.opened.atEnd(() => database.destroy());
        for (const statement of createLockTablesSql('postgres')) await database.query(statement);
        await database.query(
          `INSERT INTO account (id, orders) VALUES ('acme', 0), ('beta', 0) ON CONFLICT DO NOTHING`,
        );
        const app = await apps.start([Orders], {
          options: {
            store,
            namespace: 'shop',
            idempotentRoutes: true,
            ...more,
            idempotency: { ...more.idempotency, caller: ({ user }) => user.id },
          },
          providers: [{ provide: DataSource, useValue: database }],
          configure: (nest) => guardDataSource(database, nest.use(tenantFromHost).get(LockService)),
        });
        return { app, orders: () => database.query('SELECT orders FROM account ORDER BY id') };
      }

      const before = await deploy({});
      expect([await order(before.app, 'acme', 'old'), await order(before.app, 'beta', 'old')]).toEqual([
        'acme',
        expect.stringContaining('IDEMPOTENCY_KEY_REUSED'),
      ]);
      await before.app.close();

      const { app, orders } = await deploy(options);
      for (const org of ['acme', 'beta', 'acme', 'beta']) expect(await order(app, org, 'new')).toBe(org);
      expect(await orders()).toEqual([{ orders: 2 }, { orders: 1 }]);

      await order(app, 'acme', 'old'); // This is why the retries must have ended before the deploy.
      expect(await orders()).toEqual([{ orders: 3 }, { orders: 1 }]);
    }, 120_000);
  });
});

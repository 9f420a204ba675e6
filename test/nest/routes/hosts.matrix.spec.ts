import { Controller, HostParam, Inject, Post } from '@nestjs/common';
import { Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import {
  createLockTablesSql,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import { exportsOf } from '../../guarantees/payments/recipe-files.js';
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

describe('the boot of an application without tenants', () => {
  const apps = new Applications('Express');

  it('warns of each @HostParam() that is missing from the key', async () => {
    @Controller({ host: ':org.example.test' })
    class Reports {
      constructor(@Inject(Calls) private readonly calls: Calls) {}

      @Post('a')
      @Idempotent()
      byHeader(@HostParam('org') org: string) {
        return this.calls.run(org);
      }

      @Post('b')
      @Idempotent('summary')
      withoutHost(@HostParam('org') org: string) {
        return this.calls.run(org);
      }

      @Post('c')
      @Idempotent('report:<org>')
      withHost(@HostParam('org') org: string) {
        return this.calls.run(org);
      }

      @Post('d')
      notIdempotent(@HostParam('org') org: string) {
        return this.calls.run(org);
      }
    }
    await apps.start([Reports], { options: {} });
    expect(apps.warned('HOST_WITHOUT_TENANT')).toEqual(['Reports.byHeader', 'Reports.withoutHost']);
  });
});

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
      async function deploy(more: object) {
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
          options: { store, namespace: 'shop', idempotentRoutes: true, ...more },
          providers: [{ provide: DataSource, useValue: database }],
          configure: (nest) => guardDataSource(database, nest.use(tenantFromHost).get(LockService)),
        });
        return { app, orders: () => database.query('SELECT orders FROM account ORDER BY id') };
      }

      const before = await deploy({});
      expect(apps.warned('HOST_WITHOUT_TENANT')).toEqual(['Orders.create']);
      expect([await order(before.app, 'acme', 'old'), await order(before.app, 'beta', 'old')]).toEqual([
        'acme',
        'acme',
      ]);
      await before.app.close();

      const { app, orders } = await deploy(options);
      expect(apps.warned('HOST_WITHOUT_TENANT')).toEqual([]);
      for (const org of ['acme', 'beta', 'acme', 'beta']) expect(await order(app, org, 'new')).toBe(org);
      expect(await orders()).toEqual([{ orders: 2 }, { orders: 1 }]);

      await order(app, 'acme', 'old'); // This is why the retries must have ended before the deploy.
      expect(await orders()).toEqual([{ orders: 3 }, { orders: 1 }]);
    }, 120_000);
  });
});

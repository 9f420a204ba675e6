import { Controller, Inject, type NestInterceptor, Post, UseInterceptors } from '@nestjs/common';
import { Idempotent, Locked, LockService, SkipIdempotency } from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource } from 'nestjs-distributed-lock/typeorm';
import { from, lastValueFrom } from 'rxjs';
import type { DataSource, EntityManager } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { Applications, OF_ANN } from './applications.js';

type Request = Record<PropertyKey, unknown>;
type Keep = (request: Request, manager: EntityManager) => unknown;

const PLACES: Record<string, Keep> = {
  'a property': (request, manager) => (request['manager'] = manager),
  'a symbol': (request, manager) => (request[Symbol('runner')] = manager.queryRunner),
  'an object': (request, manager) => (request['context'] = { manager }),
  "Node's own request": (request, manager) => Object.assign(request['raw'] ?? request, { manager }),
};

describeOnDatabases(['postgres'], 'a transaction on the request', (start) => {
  let database: TestDatabase;
  beforeAll(async () => void (database = await start()));
  afterAll(() => database.stop());

  describe.each(['Express', 'Fastify'] as const)('on %s', (adapter) => {
    const apps = new Applications(adapter);

    /** The first COMMIT fails. */
    async function shop({ keep = PLACES['a property']!, isGuarded = false, options = {} } = {}) {
      const db: DataSource = await database.connect({ entities: [] });
      await db.query('DROP TABLE IF EXISTS orders');
      await db.query(
        'CREATE TABLE orders (id serial PRIMARY KEY, parent int REFERENCES orders INITIALLY DEFERRED)',
      );
      if (isGuarded) await createLockTables(db);
      let current: EntityManager; // what a request-scoped repository would read from the request
      let runs = 0;
      const insert = async (manager = current) =>
        void (await manager.query('INSERT INTO orders (parent) VALUES ($1)', [runs++ === 0 ? -1 : null]));
      const transaction: NestInterceptor = {
        intercept: (context, next) =>
          from(
            db.transaction((manager) => {
              keep(context.switchToHttp().getRequest(), (current = manager));
              return lastValueFrom(next.handle());
            }),
          ),
      };
      class Stock {
        @Locked('stock')
        async reserve() {}

        @Idempotent('count')
        async count() {}

        @Idempotent('mail', { outerTransaction: 'ignore' })
        @Locked('printer', { outerTransaction: 'ignore' })
        async mail() {}
      }
      @Controller()
      class Orders {
        @Inject(Stock) stock!: Stock;

        @Post('outside')
        @UseInterceptors(transaction)
        outside() {
          return insert();
        }

        @Post('inside')
        async inside() {
          await this.stock.reserve();
          await db.transaction(insert);
        }

        @Post('services')
        @SkipIdempotency()
        @UseInterceptors(transaction)
        async services() {
          for (const name of ['reserve', 'count', 'mail'] as const) await this.stock[name]();
        }
      }
      const app = await apps.start([Orders], {
        providers: [Stock],
        options: { idempotentRoutes: true, ...options },
        configure: (nest) => void (isGuarded && guardDataSource(db, nest.get(LockService))),
      });
      return async (path: string) => ({
        statuses: (await app.twice(path, OF_ANN)).map(({ status }) => status),
        orders: (await db.query('SELECT id FROM orders')).length,
        warned: apps.warned('TRANSACTION_UNTRACKED'),
      });
    }

    it.each(Object.entries(PLACES))('warns once, and rejects nothing, in %s', async (_, keep) => {
      const sendTwice = await shop({ keep });
      expect(await sendTwice('/outside')).toEqual({
        statuses: [500, 201],
        orders: 0,
        warned: ['Orders.outside'],
      });
    });

    it.each([
      ['the handler begins it', '/inside', false],
      ['the guard tracks it', '/outside', true],
    ])('is safe and quiet if %s, as the warning advises', async (_, path, isGuarded) => {
      const sendTwice = await shop({ isGuarded });
      expect(await sendTwice(path)).toEqual({ statuses: [500, 201], orders: 1, warned: [] });
    });

    it('warns of services too, even if another route has called them first', async () => {
      const sendTwice = await shop();
      await sendTwice('/inside');
      expect(await sendTwice('/services')).toMatchObject({
        statuses: [201, 201],
        warned: ['Stock.reserve', 'Stock.count'],
      });
    });

    it("is not reported with the module's outerTransaction: 'ignore'", async () => {
      const sendTwice = await shop({ options: { outerTransaction: 'ignore' } });
      expect((await sendTwice('/outside')).warned).toEqual([]);
    });
  });
});

// An old read in each surrounding of a locked call, and what its rejection means for idempotent calls and HTTP clients.
import { Controller, type INestApplication, Injectable, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import {
  type Attempt,
  CurrentAttempt,
  CurrentManager,
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { DataSource, EntityManager } from 'typeorm';

import {
  describeBehindPgBouncer,
  describeOnDatabases,
  type TestDatabase,
} from '../../../support/databases.js';
import { apart } from '../early-reads/contention.js';
import { Account, ENTITIES, Receipt } from './accounts.js';
import { Standby } from './standby.js';

let standby: Standby;

async function pay(manager: EntityManager, id: string, between?: () => Promise<unknown>): Promise<void> {
  const account = await standby.reading(() => manager.findOneByOrFail(Account, { id }));
  await between?.();
  account.paid += 10;
  await manager.save([manager.create(Receipt, { id }), account]);
}

@Injectable()
class Payments {
  constructor(
    private readonly manager: EntityManager,
    private readonly locks: LockService,
  ) {}

  @Locked('account:<id>')
  async plain(id: string) {
    await pay(this.manager, id);
  }

  @Idempotent('once:<id>', { onCrash: 'rerun', maxAttempts: 2 })
  @Locked('account:<id>')
  async idempotent(id: string) {
    await pay(this.manager, id);
  }

  @Idempotent('final:<id>', { onCrash: 'rerun', finalErrors: () => true })
  @Locked('account:<id>')
  async withFinalErrors(id: string) {
    await pay(this.manager, id);
  }

  @Idempotent('transactional:<id>', { transactional: true, maxAttempts: 2 })
  @Locked('account:<id>')
  async transactional(id: string, @CurrentManager() manager?: EntityManager) {
    await pay(manager!, id);
  }

  @Idempotent('steps:<id>', { maxAttempts: 2 })
  @Locked('account:<id>')
  async afterStep(id: string, @CurrentAttempt() attempt?: Attempt) {
    await attempt!.transaction('check', (manager: EntityManager) => manager.count(Receipt));
    await attempt!.transaction('book', (manager: EntityManager) => pay(manager, id));
  }

  @Locked('account:<id>')
  async inTransaction(id: string) {
    await this.manager.transaction((manager) => pay(manager, id));
  }

  @Locked('account:<id>')
  async inSavepoint(id: string) {
    await this.manager.transaction((outer) => outer.transaction((manager) => pay(manager, id)));
  }

  @Locked('account:<id>')
  async inSecondTransaction(id: string) {
    await this.manager.transaction((manager) => manager.count(Account));
    await this.manager.transaction('READ COMMITTED', (manager) => pay(manager, id));
  }

  @Locked('account:<id>')
  async aroundRawSql(id: string) {
    await this.manager.transaction((manager) =>
      pay(manager, id, async () => {
        await manager.query('SELECT 1');
        await manager.query("DELETE FROM receipt WHERE id = 'none'");
      }),
    );
  }

  @Locked('account:<id>')
  async inParallelBranch(id: string) {
    await Promise.all([this.manager.count(Receipt), pay(this.manager, id)]);
  }

  @Locked('account:<id>')
  async underInnerLock(id: string) {
    await this.locks.withLock(['account:x', 'account:y'], () => pay(this.manager, id));
  }

  async underSeveralKeys(id: string) {
    await this.locks.withLock([`account:${id}`, 'account:z'], () =>
      this.manager.transaction((manager) => pay(manager, id)),
    );
  }

  async inOuterTransaction(id: string) {
    await this.manager.transaction('READ COMMITTED', (transaction) =>
      this.locks.withLock(`account:${id}`, { transaction }, () => pay(transaction, id)),
    );
  }
}

@Controller()
class Routes {
  constructor(private readonly payments: Payments) {}

  @Post(':method/:id')
  pay(@Param('method') method: keyof Payments, @Param('id') id: string) {
    return this.payments[method](id);
  }
}

const METHODS = Object.getOwnPropertyNames(Payments.prototype).filter((name) => name !== 'constructor');

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'An old read', testSurroundings);
describeBehindPgBouncer('An old read', testSurroundings);

function testSurroundings(start: () => Promise<TestDatabase>): void {
  describe.each([true, false])('with fenceOnAcquire: %s', (fenceOnAcquire) => {
    let database: TestDatabase;
    let app: INestApplication;
    let manager: EntityManager;
    let rows = 0;

    beforeAll(async () => {
      database = await start();
      const admin = await database.connect({ entities: ENTITIES, synchronize: true });
      await createLockTables(admin);
      await createLockTables(admin, { only: 'journal' });
      @Module({
        imports: [
          TypeOrmModule.forRoot(database.source({ entities: ENTITIES }).options),
          DistributedLockModule.forRoot({ store: database.place, namespace: 'bank' }),
          DistributedLockTypeOrmModule.forRoot({ fenceOnAcquire }),
        ],
        providers: [Payments],
        controllers: [Routes],
      })
      class App {}
      app = await NestFactory.create(App, { logger: false, abortOnError: false });
      await app.listen(0, '127.0.0.1');
      ({ manager } = app.get(DataSource));
      standby = await Standby.of(database);
      standby.serve(app.get(DataSource));
    });
    afterEach(() => standby.catchUp());
    afterAll(async () => {
      await app.close();
      await database.stop();
    });

    /** Returns the id of an account with a payment of 1 that the standby has missed. */
    async function laggingAccount(): Promise<string> {
      const id = `row${++rows}`;
      const locked = (work: () => Promise<unknown>) =>
        apart(() => app.get(LockService).withLock(`account:${id}`, work));
      await locked(() => manager.insert(Account, { id }));
      await standby.pause();
      await locked(() => manager.increment(Account, { id }, 'paid', 1));
      return id;
    }

    const stored = (id: string) =>
      apart(async () => [
        (await manager.findOneByOrFail(Account, { id })).paid,
        await manager.countBy(Receipt, { id }),
      ]);

    it.each(METHODS)(
      'is rejected as often as it happens, and then a retry books once: %s()',
      async (method) => {
        const id = await laggingAccount();
        const call = () => apart(() => app.get(Payments)[method as keyof Payments](id));

        for (let attempt = 0; attempt < 3; attempt++)
          await expect(call()).rejects.toThrow('followed an old read');
        expect(await stored(id)).toEqual([1, 0]);
        await standby.catchUp();
        await call();

        expect(await stored(id)).toEqual([11, 1]);
      },
    );

    it.each(['plain', 'idempotent'])('gets a 503 that names it, and no key: %s()', async (method) => {
      const id = await laggingAccount();

      const response = await fetch(`${await app.getUrl()}/${method}/${id}`, { method: 'POST' });

      const body = await response.text();
      expect(JSON.parse(body)).toMatchObject({
        status: 503,
        code: 'FENCED_OUT',
        outcome: 'unknown',
        detail: expect.stringContaining('followed an old read'),
      });
      expect(body).not.toMatch(new RegExp(`newer owner|${id}`));
    });
  });
}

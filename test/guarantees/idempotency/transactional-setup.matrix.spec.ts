// Boots the manual's example of `transactional: true`, with its records at a URL.
import { type INestApplicationContext, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { EventEmitter2, EventEmitterModule } from '@nestjs/event-emitter';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule, IdempotencyService, LockService } from 'nestjs-distributed-lock';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn, PrimaryGeneratedColumn } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { Opened } from '../../support/opened.js';
import { exportsOf } from './payments/recipe-files.js';

@Entity()
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn() id!: number;
  @Column() balance!: number;
  @LockTokenColumn() lockToken?: number;
}

@Entity()
class Entry {
  @PrimaryGeneratedColumn() id!: number;
  @Column() accountId!: number;
  @Column() balance!: number;
}

const REFUSAL = /transactional needs records in the database.*Records do not move.*moving\.md/;

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql'],
  'transactional, with records at a URL',
  (start, dialect) => {
    const opened = new Opened();
    let example: Awaited<ReturnType<typeof exportsOf>>;
    let database: TestDatabase;
    let log: string[];

    async function withTables() {
      const created = opened.server(await start());
      await createLockTables(await created.connect());
      return created;
    }

    beforeAll(async () => void (example = await exportsOf('docs/fencing/transactions.md')));
    beforeEach(async () => {
      database = await withTables();
      log = [];
    });

    async function boot(
      options: object,
      { imports = [] as never[], providers = [example.Fees, example.Journal] } = {},
    ) {
      @Module({
        imports: [
          TypeOrmModule.forRoot({
            ...database.source().options,
            entities: [Account, Entry],
            synchronize: true,
          }),
          DistributedLockModule.forRoot({
            store: database.place,
            namespace: 'shop',
            ...options,
          }),
          DistributedLockTypeOrmModule.forRoot(),
          EventEmitterModule.forRoot(),
          ...imports,
        ],
        providers,
      })
      class App {}
      const note = (line: unknown) => void log.push(String(line));
      const app = await NestFactory.create(App, {
        logger: { log() {}, warn: note, error: note },
        abortOnError: false,
      });
      opened.atEnd(() => app.close());
      return app.init();
    }

    const claimsIn = async (where: TestDatabase) =>
      (await where.connect()).query("SELECT id FROM idempotency_record WHERE state = 'running'");
    const managerIn = (app: INestApplicationContext) => app.get(DataSource).manager;

    it.each([
      ['the lock store', () => ({})],
      [
        'another spelling',
        () => ({ idempotency: { store: database.place.replace('127.0.0.1', 'localhost') } }),
      ],
    ])('books once and logs nothing, at the URL of %s', async (_, options) => {
      const app = await boot(options());
      expect(await claimsIn(database)).toEqual([]);
      const [manager, fees] = [managerIn(app), app.get(example.Fees)];
      await manager.insert(Account, { id: 1, balance: 100 });
      const heard: Promise<number>[] = [];
      app.get(EventEmitter2).on('fee.booked', () => heard.push(manager.count(Entry)));
      jest.spyOn(app.get(example.Journal), 'add').mockRejectedValueOnce(new Error('fails after its write'));

      await expect(fees.charge(1, 'May')).rejects.toThrow('fails after its write');
      await fees.charge(1, 'May');
      await fees.charge(1, 'May');

      expect(await manager.find(Account)).toMatchObject([{ balance: 95 }]);
      expect(await manager.find(Entry)).toMatchObject([{ accountId: 1, balance: 95 }]);
      expect(await Promise.all(heard)).toEqual([1, 1]);
      expect(log).toEqual([]);
    });

    it('refuses another database with the same tables, and leaves no claim there', async () => {
      const copy = await withTables();
      await expect(boot({ idempotency: { store: copy.place } })).rejects.toThrow(REFUSAL);
      expect(await claimsIn(copy)).toEqual([]);
    });

    if (dialect === 'postgres')
      it('refuses another search path', async () => {
        const admin = await database.connect();
        await admin.query(
          'CREATE SCHEMA other; CREATE TABLE other.idempotency_record (LIKE idempotency_record INCLUDING ALL)',
        );
        const store = `${database.place}?options=-csearch_path%3Dother,public`;
        await expect(boot({ idempotency: { store } })).rejects.toThrow(REFUSAL);
      });

    it('refuses to choose between two DataSources', async () => {
      const second = TypeOrmModule.forRoot({ ...(await withTables()).source().options, name: 'second' });
      await expect(boot({}, { imports: [second as never] })).rejects.toThrow(REFUSAL);
    });

    it('books once for each tenant of a shared database, and refuses to run once a second one is fenced', async () => {
      let tenant = 'acme';
      const app = await boot({ tenant: () => tenant });
      const [manager, fees] = [managerIn(app), app.get(example.Fees)];
      await manager.insert(
        Account,
        [1, 2].map((id) => ({ id, balance: 100 })),
      );
      const balances = async () => (await manager.find(Account)).map(({ balance }) => balance);
      for (const id of [1, 2, 1, 2]) {
        tenant = id === 1 ? 'acme' : 'globex';
        await fees.charge(id, 'May');
      }
      expect(await balances()).toEqual([95, 95]);

      const own = await (await withTables()).connect({ entities: [Account, Entry], synchronize: true });
      guardDataSource(own, app.get(LockService), { tenant: 'initech' });
      await expect(fees.charge(2, 'June')).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining('a second database is fenced'),
      });
      expect(await balances()).toEqual([95, 95]);
      expect(await claimsIn(database)).toEqual([]);
    });

    it('leaves the store of an application without a transactional method as it is', async () => {
      const app = await boot({}, { providers: [] });
      expect(app.get(IdempotencyService).store.transactions).toBeUndefined();
    });
  },
);

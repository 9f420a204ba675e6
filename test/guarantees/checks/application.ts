import { Global, Logger, Module, type INestApplication, type ModuleMetadata } from '@nestjs/common';
import { Test, type TestingModuleBuilder } from '@nestjs/testing';
import { DistributedLockModule, type DistributedLockOptions } from 'nestjs-distributed-lock';
import { createLockTables, FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import type { TestDatabase } from '../../support/databases.js';

@Entity()
@FencedBy('account:<id>')
export class Account {
  @PrimaryColumn('int') id!: number;
  @Column('int') balance!: number;
  @Column('varchar') state!: string;
  @LockTokenColumn() lockToken!: number;
}

/** The applications and databases of one test. */
export class Applications {
  readonly logged: string[] = [];
  readonly #cleanUps: (() => unknown)[] = [];

  readonly #note = (line: string) => void this.logged.push(line);
  readonly #logger = { log: () => undefined, warn: this.#note, error: this.#note };

  constructor() {
    Logger.overrideLogger(this.#logger);
  }

  root(options: DistributedLockOptions = {}) {
    return DistributedLockModule.forRoot({ store: 'memory:', ...options });
  }

  async boot(
    metadata: ModuleMetadata,
    change = (builder: TestingModuleBuilder) => builder,
    configure?: (app: INestApplication) => void,
  ) {
    const builder = Test.createTestingModule(metadata).setLogger(this.#logger);
    const app: INestApplication = (await change(builder).compile()).createNestApplication();
    this.later(() => app.close().catch(() => undefined)); // it rejects again if the boot has failed
    configure?.(app);
    return app.init();
  }

  /** A DataSource with one open account of 100, and the module that provides it. */
  async accounts(database: TestDatabase) {
    const dataSource = await database.connect({ entities: [Account], synchronize: true, dropSchema: true });
    this.later(() => dataSource.destroy());
    await createLockTables(dataSource);
    const accounts = dataSource.getRepository(Account);
    await accounts.insert({ id: 42, balance: 100, state: 'OPEN' });
    @Global()
    @Module({ providers: [{ provide: DataSource, useValue: dataSource }], exports: [DataSource] })
    class Data {}
    return { dataSource, accounts, Data };
  }

  later(cleanUp: () => unknown) {
    this.#cleanUps.push(cleanUp);
  }

  async close() {
    for (const cleanUp of this.#cleanUps.splice(0).reverse()) await cleanUp();
  }
}

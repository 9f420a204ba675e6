/* The files that a reader of docs/fencing/transactional.md already has, for each of its setups. */

const accounts = (imports: string, constructor: string, deposit: string) => ({
  name: 'src/accounts.ts',
  code: `
    import { Injectable } from '@nestjs/common';
    import { Locked } from 'nestjs-distributed-lock';
    ${imports}

    @Injectable()
    export class Accounts {
      constructor(${constructor}) {}

      @Locked('account:<id>')
      @Transactional()
      async deposit(id: number, amount: number) { ${deposit} }
    }
  `,
});

const appModule = (head: string, imports: string) => ({
  name: 'src/app.module.ts',
  code: `
    import { Module } from '@nestjs/common';
    import { DistributedLockModule } from 'nestjs-distributed-lock';
    import { Accounts } from './accounts.js';
    ${head}

    @Module({
      imports: [DistributedLockModule.forRoot({ store: process.env.LOCK_STORE }), ${imports}],
      providers: [Accounts],
    })
    export class AppModule {}
  `,
});

const ENTITY = {
  name: 'src/account.entity.ts',
  code: `
    import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
    import { Column, Entity, PrimaryColumn } from 'typeorm';

    @Entity()
    @FencedBy('account:<id>')
    export class Account {
      @PrimaryColumn('int') id!: number;
      @Column('int') balance!: number;
      @LockTokenColumn() lockToken!: number;
    }
  `,
};

const CLS = `import { Transactional, TransactionHost } from '@nestjs-cls/transactional';`;
const TX_HOST = 'private readonly txHost: TransactionHost<any>';
const TYPEORM = `
  import { TypeOrmModule } from '@nestjs/typeorm';
  import { DataSource } from 'typeorm';
  import { Account } from './account.entity.js';
`;
const OPTIONS = `{ type: 'postgres', url: process.env.DATABASE_URL, entities: [Account] }`;
const depositThrough = (manager: string) => `
  const account = await ${manager}.findOneByOrFail(Account, { id });
  account.balance += amount;
  await ${manager}.save(account);
`;

export const APPLICATIONS: Record<string, { name: string; code: string }[]> = {
  'nestjs-cls with pg': [
    accounts(
      CLS,
      TX_HOST,
      `const { rows } = await this.txHost.tx.query('SELECT * FROM account WHERE id = $1', [id]);
       await this.txHost.tx.query('UPDATE account SET balance = $2 WHERE id = $1', [id, rows[0].balance + amount]);`,
    ),
    appModule(`import { imports } from './fenced-cls.js';`, '...imports'),
  ],
  'nestjs-cls with TypeORM': [
    ENTITY,
    accounts(CLS + TYPEORM, TX_HOST, depositThrough('this.txHost.tx')),
    appModule(
      `${TYPEORM}
       import { ClsPluginTransactional } from '@nestjs-cls/transactional';
       import { TransactionalAdapterTypeOrm } from '@nestjs-cls/transactional-adapter-typeorm';
       import { ClsModule } from 'nestjs-cls';
       import { guard } from './cls-guard.js';
       const adapter = new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource });`,
      `TypeOrmModule.forRoot(${OPTIONS}), ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] }), guard`,
    ),
  ],
  'typeorm-transactional': [
    ENTITY,
    accounts(
      `import { Transactional } from 'typeorm-transactional'; ${TYPEORM}`,
      'private readonly db: DataSource',
      depositThrough('this.db.manager'),
    ),
    appModule(
      `${TYPEORM}
       import { addTransactionalDataSource, initializeTransactionalContext, StorageDriver } from 'typeorm-transactional';
       import { guard } from './guard.js';
       initializeTransactionalContext({ storageDriver: StorageDriver.AUTO });`,
      `TypeOrmModule.forRootAsync({
         useFactory: () => (${OPTIONS}),
         dataSourceFactory: async (options) => addTransactionalDataSource(new DataSource(options)),
       }), guard`,
    ),
  ],
};

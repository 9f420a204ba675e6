import { setTimeout as sleep } from 'node:timers/promises';

import { TypeOrmModule } from '@nestjs/typeorm';
import mysql from 'mysql2/promise';
import { LockService } from 'nestjs-distributed-lock';
import { FencedDatabase, mysql2Adapter, pgAdapter } from 'nestjs-distributed-lock/orm';
import {
  createFenceTable,
  DistributedLockTypeOrmModule,
  type GuardOptions,
  lockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';
import { DataSource, EntitySchema } from 'typeorm';

import type { TestDatabase } from '../../../support/databases.js';
import type { Bank, Layer } from './programs.js';

interface Account {
  readonly balance: number;
  readonly [property: string]: number;
}

/** The key's placeholder names the property of the column `id`. */
function accountOf(table: string, key: string) {
  const id = { [/<(\w+)>/.exec(key)![1]!]: { name: 'id', type: 'int', primary: true } } as const;
  const columns = { ...id, balance: { type: 'int' }, lockToken: lockTokenColumn(key) } as const;
  return new EntitySchema<Account>({ name: 'Account', tableName: table, columns });
}

export function guardOn(database: TestDatabase, table = 'account', options: GuardOptions = {}): Layer {
  return {
    module: (key) => ({
      imports: [
        TypeOrmModule.forRoot({ ...database.source({ entities: [accountOf(table, key)] }).options }),
        DistributedLockTypeOrmModule.forRoot(options),
      ],
    }),
    async increment(app) {
      const accounts = app.get(DataSource).getRepository<Account>('Account');
      const [account] = await accounts.find();
      await sleep(10);
      await accounts.save({ ...account, balance: account!.balance + 1 });
    },
  };
}

type Database = FencedDatabase<{ query(sql: string): Promise<unknown> }>;

export function adapterOn({ place, dialect }: Pick<TestDatabase, 'place' | 'dialect'>): Layer {
  const url = place.replace('mariadb:', 'mysql:');
  return {
    module(key) {
      const pool =
        dialect === 'postgres'
          ? new pg.Pool({ connectionString: url }).on('error', () => undefined)
          : mysql.createPool(url);
      const adapter = (pool instanceof pg.Pool ? pgAdapter(pool) : mysql2Adapter(pool)) as never;
      const useFactory = (locks: LockService) =>
        new FencedDatabase({ adapter, database: url, keys: [key], unguardedKeys: [key], locks });
      return {
        providers: [
          { provide: FencedDatabase, inject: [LockService], useFactory },
          { provide: 'pool', useValue: { onApplicationShutdown: () => pool.end() } },
        ],
      };
    },
    increment: (app) =>
      app.get<Database>(FencedDatabase).transaction(async (tx) => {
        const result = (await tx.query('SELECT balance FROM account')) as [Account[]] | { rows: Account[] };
        const [account] = Array.isArray(result) ? result[0] : result.rows;
        await sleep(10);
        await tx.query(`UPDATE account SET balance = ${account!.balance + 1}`);
      }),
  };
}

/** The database gets the tables `account` and `login`. */
export async function sqlBank(database: TestDatabase, layer: Layer): Promise<Bank & { admin: DataSource }> {
  const entities = ['account', 'login'].map((table) => accountOf(table, 'account:<id>'));
  entities[1]!.options.name = 'Login';
  const admin = await database.connect({ entities, synchronize: true });
  await createFenceTable(admin);
  for (const table of ['account', 'login']) await admin.query(`INSERT INTO ${table} VALUES (1, 0, 0)`);
  const column = async (sql: string) =>
    (await admin.query<{ value: unknown }[]>(sql)).map(({ value }) => String(value));
  return {
    admin,
    layer,
    url: database.dialect === 'sqlite' ? `sqlite:${database.place}` : database.place,
    async reset() {
      await admin.query('DELETE FROM lock_fence');
      await admin.query('UPDATE account SET balance = 0');
    },
    balance: async () => Number(await column('SELECT balance AS value FROM account')),
    claimants: () => column('SELECT DISTINCT owner_id AS value FROM lock_fence WHERE token < 0 ORDER BY 1'),
    age: (ms) => admin.query(`UPDATE lock_fence SET token = token + ${ms} WHERE token < 0`),
  };
}

import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import type { StorageSettings } from '../../apps/demo-harness/src/storage/storage-settings.js';
import { acceptedSince, recordHistory } from '../guarantees/locks/races/random-owners-history.js';
import { Account } from './account.entity.js';
import { accountDatabase } from './worker.module.js';

const HISTORY = [
  { table: 'soak_account', event: 'UPDATE', key: `concat('account:', NEW."id")`, token: 'NEW."lockToken"' },
];

/** The accounts as the database has them, seen without guards and past every network that fails. */
export class Books {
  private constructor(private readonly database: DataSource) {}

  /** Lays out all tables, and has the database write down which tokens it accepts. */
  static async open(storage: StorageSettings): Promise<Books> {
    const database = await new DataSource(accountDatabase(storage)).initialize();
    await database.synchronize();
    await createLockTables(database);
    await recordHistory(database, database.options.type === 'postgres' ? 'postgres' : 'mysql', HISTORY);
    return new Books(database);
  }

  async openAccounts(ids: readonly string[]): Promise<void> {
    await this.database.getRepository(Account).insert(ids.map((id) => ({ id, balance: 0, payments: [] })));
  }

  account(id: string): Promise<Account> {
    return this.database.getRepository(Account).findOneByOrFail({ id });
  }

  /** The tokens under which the account was written, in the order of the writes. */
  async tokens(id: string): Promise<number[]> {
    const history = await acceptedSince({ seq: 0, token: 0 }, this.database, `account:${id}`);
    return history.map(({ token }) => token);
  }

  close(): Promise<void> {
    return this.database.destroy();
  }
}

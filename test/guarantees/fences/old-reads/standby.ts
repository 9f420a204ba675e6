// Makes old reads on one server. An open snapshot stands in for a standby that has stopped replaying.
import type { DataSource, QueryRunner } from 'typeorm';

import type { TestDatabase } from '../../../support/databases.js';

interface Client {
  query(sql: unknown, ...rest: unknown[]): unknown;
}

const PLAIN_READ =
  /^SELECT (?!.* (?:FOR UPDATE|FOR SHARE|LOCK IN SHARE MODE)).* FROM \S*(?:account|line|lock_fence)\b/s;

export class Standby {
  #runner: QueryRunner | undefined;
  #snapshot: Client | undefined;
  #takesReads = false;

  private constructor(private readonly source: DataSource) {}

  static async of(database: TestDatabase): Promise<Standby> {
    return new Standby(await database.connect());
  }

  /** Diverts reads at the driver's client, below TypeORM and the guard, as a proxy would. */
  serve({ driver }: DataSource): void {
    const diverted = new WeakSet<Client>();
    const obtain = driver.obtainMasterConnection.bind(driver);
    driver.obtainMasterConnection = async () => {
      const obtained = await obtain();
      const client: Client = Array.isArray(obtained) ? obtained[0] : obtained;
      if (diverted.has(client)) return obtained;
      diverted.add(client);
      const query = client.query.bind(client);
      client.query = (sql, ...rest) =>
        this.#takesReads && typeof sql === 'string' && PLAIN_READ.test(sql) && this.#snapshot
          ? this.#snapshot.query(sql, ...rest)
          : query(sql, ...rest);
      return obtained;
    };
  }

  /** From now on, the standby misses all writes. */
  async pause(): Promise<void> {
    await this.catchUp();
    const runner = (this.#runner = this.source.createQueryRunner());
    await runner.startTransaction('REPEATABLE READ');
    await runner.query('SELECT 1 FROM account');
    this.#snapshot = await runner.connect();
  }

  async catchUp(): Promise<void> {
    const runner = this.#runner;
    this.#runner = this.#snapshot = undefined;
    await runner?.rollbackTransaction();
    await runner?.release();
  }

  /** The plain reads of `work` go to the standby. */
  async reading<T>(work: () => Promise<T>): Promise<T> {
    this.#takesReads = true;
    return work().finally(() => (this.#takesReads = false));
  }
}

/* The trigger's contract behind PgBouncer, and for a user that may only read and write rows. */
import { describeOnDatabases } from '../../support/databases.js';
import { describeWithServers, startPgBouncer } from '../../support/servers/index.js';
import { Bank, type Replica } from '../bank.js';
import { driver, prisma, prisma8 } from '../libraries.js';
import { writeTrigger } from './contract.js';

/** Its replicas reach the database through another URL than the administrator. */
abstract class IndirectBank extends Bank {
  #url: string | undefined;

  protected abstract redirect(url: URL): Promise<void>;

  override async replica(options?: Parameters<Bank['replica']>[0]): Promise<Replica> {
    if (!this.#url) {
      await super.replica(); // creates the tables
      const url = new URL(this.url);
      await this.redirect(url);
      this.#url = url.href;
      this.afterTest(async () => (this.#url = undefined));
    }
    return super.replica({ clientUrl: this.#url, database: this.#url, ...options });
  }
}

class PooledBank extends IndirectBank {
  protected async redirect(url: URL): Promise<void> {
    const pooler = await startPgBouncer({ port: Number(url.port) });
    this.afterTest(() => pooler.stop());
    url.port = String(pooler.port);
  }
}

class RestrictedBank extends IndirectBank {
  protected async redirect(url: URL): Promise<void> {
    const name = (url.username = url.pathname.slice(1));
    const isPostgres = this.kind === 'postgres';
    await this.admin.query(`CREATE USER ${name}`);
    this.afterTest(() => this.admin.query(`${isPostgres ? `DROP OWNED BY ${name};` : ''} DROP USER ${name}`));
    const tables = isPostgres ? 'ALL TABLES IN SCHEMA public' : `${name}.*`;
    await this.admin.query(`GRANT SELECT, INSERT, UPDATE, DELETE ON ${tables} TO ${name}`);
    if (isPostgres) await this.admin.query('REVOKE ALL ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC');
  }
}

describeWithServers(['postgres', 'pgbouncer'], 'Prisma behind PgBouncer', () =>
  writeTrigger(new PooledBank('postgres', prisma)),
);

describeWithServers(['postgres', 'pgbouncer'], 'Prisma 8 behind PgBouncer', () =>
  writeTrigger(new PooledBank('postgres', prisma8())),
);

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'a restricted user', (_start, _dialect, kind) =>
  writeTrigger(new RestrictedBank(kind, driver)),
);

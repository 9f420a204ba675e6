/* Installs the write trigger with the migrations that the recipes of Knex, Sequelize and MikroORM print. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { runInThisContext } from 'node:vm';

import { transformSync } from 'esbuild';
import * as library from 'nestjs-distributed-lock/orm';
import type { Sequelize } from 'sequelize';

import { REPOSITORY } from '../architecture/repository-files.js';
import type { Bank } from './bank.js';
import { adapterContract } from './contract.js';
import { type Client, knex, mikroOrm, type MikroOrmClient, sequelize } from './libraries.js';

const KINDS = ['postgres', 'mariadb'] as const;

/** Collects the statements, as the base class of `@mikro-orm/migrations` does. */
class Migration {
  readonly statements: string[] = [];

  addSql(sql: string): void {
    this.statements.push(sql);
  }
}

function blockOf(page: string, text: string): string {
  const parts = readFileSync(join(REPOSITORY, `docs/fencing/${page}.md`), 'utf8').split(/^```\w*$/m);
  return parts.find((part) => part.includes(text))!;
}

function migrationOf(page: string, { kind }: Bank) {
  const source = blockOf(page, 'installWriteTriggerSql(').replaceAll(
    'postgres',
    kind === 'postgres' ? kind : 'mysql',
  );
  const { code } = transformSync(source, { loader: 'ts', format: 'cjs' });
  const load = runInThisContext(`(module, require) => { ${code}; return module.exports; }`);
  return load({}, () => ({ ...library, Migration }));
}

function installs(migrate: (bank: Bank, client: Client) => Promise<unknown>) {
  return (bank: Bank): void =>
    void it('rejects a forgotten tx after the migration of its recipe', async () => {
      const [{ locks, db, client }, { id, key, balance }] = [await bank.replica(), await bank.account()];
      await migrate(bank, client);
      await locks.withLock(key, async () => {
        await db.transaction((tx) => client.write(tx, id, 1));
        await expect(db.transaction(() => client.write(client.main, id, 2))).rejects.toThrow(
          'UNFENCED_WRITE',
        );
      });
      expect(await balance()).toBe(1);
    });
}

adapterContract('Knex', knex, KINDS, [
  installs(async (bank, { main }) => {
    for (const step of ['up', 'down', 'up']) await migrationOf('knex', bank)[step](main);
  }),
]);

adapterContract('Sequelize', sequelize, KINDS, [
  installs((bank, { main }) => migrationOf('sequelize', bank).up((main as Sequelize).getQueryInterface())),
]);

for (const version of [6, 7] as const)
  adapterContract(`MikroORM ${version}`, mikroOrm(version), KINDS, [
    installs(async (bank, client) => {
      const { orm } = client as MikroOrmClient;
      const migration = new (migrationOf('mikro-orm', bank).AccountTrigger)();
      migration.up();
      for (const sql of migration.statements) await orm.em.getDriver().execute(sql);

      const drops = async () =>
        (await orm.schema.getUpdateSchemaSQL()).match(/drop (table|trigger|function)/g) ?? [];
      expect(await drops()).toContain(version === 7 ? 'drop trigger' : 'drop table');
      const [, options] = /schemaGenerator: (\{.*?\})/s.exec(blockOf('mikro-orm', 'skipTables:'))!;
      Object.assign(orm.config.get('schemaGenerator'), runInThisContext(`(${options})`));
      expect(await drops()).toEqual([]);
    }),
  ]);

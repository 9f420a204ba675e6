/* The boot of a `FencedDatabase` needs a write trigger for each of its keys. */
import { Logger, Module } from '@nestjs/common';
import { DistributedLockModule, lockKey, LockService } from 'nestjs-distributed-lock';
import { FencedDatabase, removeWriteTriggerSql } from 'nestjs-distributed-lock/orm';
import { installWriteTriggerSql as guardTriggerSql } from 'nestjs-distributed-lock/typeorm';

import { reportOn } from '../../../libs/distributed-lock/src/operations/cli/audit.js';
import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnDatabases } from '../../support/databases.js';
import { runCommand } from '../../support/processes/command-line.js';
import { Bank } from '../bank.js';
import { driver } from '../libraries.js';
import { install, outcomeOf } from './outcome.js';

const KEY = 'account:<id>';
const MISSING = {
  code: 'LOCK_CONFIG_INVALID',
  message: expect.stringContaining(`write trigger for "${KEY}"`),
};

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql'],
  'the boot of a FencedDatabase',
  (_start, dialect, kind) => {
    const bank = new Bank(kind, driver);
    const boot = (options: Parameters<Bank['replica']>[0] = {}) =>
      bank.replica({ unguardedKeys: [], ...options });
    const runAll = async (statements: readonly string[]) => {
      for (const sql of statements) await bank.admin.query(sql);
    };
    const removeTrigger = () => runAll(removeWriteTriggerSql(dialect, 'account'));

    afterEach(async () => {
      await removeTrigger();
      await bank.admin.query('DELETE FROM lock_fence');
    });

    it('fails without a trigger, and after its printed command a forgotten tx creates no money', async () => {
      const error = (await boot().catch((thrown: unknown) => thrown)) as Error;
      expect(error).toMatchObject(MISSING);

      const [, command = ''] = /npx nestjs-distributed-lock (schema .*')\./.exec(error.message) ?? [];
      const words = command.replace('TABLE', 'account').replaceAll("'", '').split(' ');
      await runAll(JSON.parse((await runCommand([...words, '--json'])).said) as string[]);

      const { locks, db, client } = await boot();
      const { id, key, balance } = await bank.account();
      const forgetting = locks.withLock(key, () => db.transaction(() => client.write(client.main, id, 10)));
      expect([await outcomeOf(forgetting), await balance()]).toEqual(['rejected', 0]);
    });

    it('needs a trigger for each key, unless unguardedKeys lists it', async () => {
      await install(bank, 'account', { key: KEY });
      const keys = [KEY, 'account:<id>:card', lockKey('report:<id>')];
      await expect(boot({ keys })).rejects.toThrow(/^[^"]*for "account:<id>:card".*for "report:<id>"/);
      await boot({ keys, unguardedKeys: [lockKey('account:<id>:card'), 'report:<month>'] });
      await expect(boot({ unguardedKeys: ['report:<id>'] })).rejects.toThrow('which keys does not list');
    });

    it.each(['<id>', 'daily', "it's \\x41:<id>", 'Prämie:<id>/<balance>', `${'long'.repeat(30)}:<id>`])(
      'finds the trigger of %s, whatever its placeholders are called',
      async (key) => {
        await install(bank, 'account', { key, inserts: true, columns: ['balance'] });
        await boot({ keys: [key.replace('<id>', '<dto.accountId>')] });
        await expect(boot({ keys: [`${key}:more`] })).rejects.toThrow('write trigger for');
      },
    );

    it.each([
      ['row:account:<id>', 'row:<table>:<id>'],
      ['account:<balance>:<id>', 'account:0:<id>'],
    ])('counts the trigger of %s for %s, whose locks it accepts', async (key, listed) => {
      await install(bank, 'account', { key, inserts: false });
      const { locks, db, client } = await boot({ keys: [listed] });
      const { id, balance } = await bank.account();
      const lock = key.replace('<id>', String(id)).replace('<balance>', '0');
      await locks.withLock(lock, () => db.transaction((tx) => client.write(tx, id, 10)));
      expect(await balance()).toBe(10);
    });

    it.each([
      ['account-<id>', 'account-card-<id>'],
      ['account-<id>', '<id>account-'],
      [KEY, 'account:card-<id>'],
      [KEY, 'account:<id>:<card>'],
    ])('does not count the trigger of %s for %s', async (key, listed) => {
      await install(bank, 'account', { key });
      await expect(boot({ keys: [listed] })).rejects.toThrow('write trigger for');
    });

    it('does not count a trigger without a key, which would reject each fenced transaction', async () => {
      await runAll(guardTriggerSql(dialect, 'account'));
      await expect(boot()).rejects.toMatchObject(MISSING);
    });

    it('only warns of a key that has passed once, as after --down', async () => {
      await install(bank, 'account', { key: KEY });
      // Once a Nest application has been created, warnings go to its logger.
      const spies = [jest.spyOn(process, 'emitWarning'), jest.spyOn(Logger.prototype, 'warn')];
      bank.afterTest(async () => jest.restoreAllMocks());
      const warnings = () => spies.flatMap((spy) => warningsIn(spy, 'WRITE_TRIGGER_MISSING'));
      await Promise.all([boot(), boot()]);
      expect(warnings()).toEqual([]);
      await removeTrigger();
      await boot();
      expect(warnings()).toEqual([expect.stringContaining(KEY)]);
      await expect(boot({ keys: [KEY, 'report:<id>'] })).rejects.toThrow(/^[^"]*for "report:<id>"/);
    });

    it('passes if the database cannot store that it has passed, as with a full disk', async () => {
      await bank.replica(); // creates the tables
      await install(bank, 'account', { key: KEY });
      await bank.admin.query('ALTER TABLE lock_fence ADD CONSTRAINT is_full CHECK (token < 0)');
      bank.afterTest(() => bank.admin.query('ALTER TABLE lock_fence DROP CONSTRAINT is_full'));
      await boot();
      expect(await bank.admin.query('SELECT 1 FROM lock_fence')).toEqual([]);
    });

    it('is foreseen by audit, which writes nothing', async () => {
      const { client } = await bank.replica();
      const useFactory = (locks: LockService) =>
        new FencedDatabase({ adapter: client.adapter, database: bank.url, keys: [KEY], locks });
      @Module({
        imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
        providers: [{ provide: FencedDatabase, inject: [LockService], useFactory }],
      })
      class Root {}
      expect(await reportOn(Root)).toMatchObject({
        isFine: false,
        text: expect.stringMatching(/The boot fails: .*--trigger TABLE/),
      });
      await install(bank, 'account', { key: KEY });
      expect(await reportOn(Root)).toMatchObject({ isFine: true });
      expect(await bank.admin.query('SELECT 1 FROM lock_fence')).toEqual([]);
    });

    if (dialect === 'postgres')
      it('counts a trigger that observes, or is disabled', async () => {
        await install(bank, 'account', { key: KEY, observe: true });
        await bank.admin.query('ALTER TABLE account DISABLE TRIGGER USER');
        await expect(boot()).resolves.toBeDefined();
      });
    else
      it('checks only a user who can read triggers', async () => {
        const { client, locks } = await bank.replica();
        const url = new URL(bank.url);
        const name = (url.username = url.pathname.slice(1));
        const users = `${name}@'%', ${name}@localhost`;
        await runAll([
          `CREATE USER ${users}`,
          `GRANT SELECT, INSERT, UPDATE, DELETE ON ${name}.* TO ${users}`,
        ]);
        bank.afterTest(() => bank.admin.query(`DROP USER ${users}`));
        const open = () => {
          const db = new FencedDatabase({ adapter: client.adapter, database: url.href, keys: [KEY], locks });
          return db.open().finally(() => db.close());
        };
        await install(bank, 'account', { key: KEY });
        await open();
        await removeTrigger();
        await bank.admin.query(`GRANT TRIGGER ON ${name}.* TO ${users}`);
        await expect(open()).rejects.toMatchObject(MISSING);
      });
  },
);

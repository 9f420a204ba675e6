import { describeOnDatabases } from '../support/databases.js';
import { startProxy } from '../support/servers/tcp-proxy.js';
import { Bank, deposit } from './bank.js';
import { driver, drizzle, kysely, prisma } from './libraries.js';

const STEPS = {
  BEGIN: /begin|start transaction/i,
  'a statement': /update [^;]*account/i,
  COMMIT: /commit\b/i,
  ROLLBACK: /rollback/i,
};

for (const [name, library] of Object.entries({
  'the driver': driver,
  Kysely: kysely,
  Drizzle: drizzle,
  Prisma: prisma,
}))
  describeOnDatabases(['postgres', 'mariadb'], `a pool of one connection, with ${name}`, (_, __, kind) => {
    const bank = new Bank(kind, library);

    it.each(Object.entries(STEPS))(
      'serves the next transaction after it broke at %s',
      async (step, pattern) => {
        const url = new URL(bank.url);
        let isArmed = false;
        let healed: Promise<void> | undefined;
        const proxy = await startProxy(Number(url.port), (chunk) => {
          if (!isArmed || !pattern.test(String(chunk).replaceAll('autocommit', ''))) return;
          isArmed = false;
          proxy.cut();
          healed = proxy.heal();
        });
        bank.afterTest(() => proxy.stop());
        url.port = String(proxy.port);
        const { locks, db, client } = await bank.replica({ clientUrl: url.href, poolSize: 1 });
        const { id, key, balance } = await bank.account();
        const pay = (amount: number, fails = false) =>
          locks.withLock(key, () =>
            db.transaction(async (tx) => {
              await deposit(client, tx, id, amount);
              if (fails) throw new Error('declined');
            }),
          );
        isArmed = true;
        await expect(pay(1, step === 'ROLLBACK')).rejects.toThrow();
        expect(isArmed).toBe(false);
        await healed;
        await pay(10);
        expect(await balance()).toBe(10);
      },
    );
  });

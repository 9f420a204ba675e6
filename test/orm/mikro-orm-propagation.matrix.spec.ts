/* Which of the work's changes a `REQUIRES_NEW` transaction of MikroORM commits, and that exactly these warn. */
import type { EntityManager } from '@mikro-orm/postgresql';

import type { Bank } from './bank.js';
import { adapterContract } from './contract.js';
import { type MikroOrmClient, mikroOrm } from './libraries.js';
import { collectWarnings, warning } from './warnings.js';

type Step = (em: EntityManager, Account: MikroOrmClient['Account'], id: number) => unknown;

const DECLINED = new Error('declined');
const SEPARATE = { propagation: 'requires_new' } as object;

const CHANGES: Record<string, Step> = {
  'a changed entity': async (em, Account, id) => ((await em.findOneOrFail(Account, id)).balance = 1),
  'a changed reference': (em, Account, id) => (em.getReference(Account, id).balance = 1),
  'a new entity': (em, Account, id) => em.create(Account, { id: -id, balance: 1 }),
};
const HARMLESS: Record<string, Step> = {
  'a loaded entity': (em, Account, id) => em.findOneOrFail(Account, id),
  'a reference': (em, Account, id) => em.getReference(Account, id),
  'a removed entity': async (em, Account, id) => em.remove(await em.findOneOrFail(Account, id)),
  'a flushed change': async (em, Account, id) => {
    em.create(Account, { id: -id, balance: 1 });
    (await em.findOneOrFail(Account, id)).balance = 1;
    await em.flush();
  },
};

for (const version of [6, 7] as const)
  adapterContract(`MikroORM ${version}`, mikroOrm(version), ['postgres', 'mariadb'], [propagation]);

function propagation(bank: Bank): void {
  /** Runs `step` and an empty inner transaction, and then rolls back. */
  async function rolledBack(step: Step, options: object) {
    const [{ locks, db, client }, { id, key }] = [await bank.replica(), await bank.account()];
    const warnings = collectWarnings(bank);
    const work = async (tx: unknown) => {
      await step(tx as EntityManager, (client as MikroOrmClient).Account, id);
      await (tx as EntityManager).transactional(async () => undefined, options);
      throw DECLINED;
    };
    await expect(locks.withLock(key, () => db.transaction(work))).rejects.toBe(DECLINED);
    const rows = await bank.admin.query(`SELECT balance FROM account WHERE id IN (${id}, ${-id})`);
    return { hasLeaked: rows.length !== 1 || rows[0].balance !== 0, warnings: warnings() };
  }

  it.each(Object.entries(CHANGES))('warns if REQUIRES_NEW commits %s of the work', async (_, step) => {
    const warnings = [warning('WRITE_WITHOUT_TX', 'Account.*clear: true')];
    expect(await rolledBack(step, SEPARATE)).toEqual({ hasLeaked: true, warnings });
  });

  it.each(Object.entries(CHANGES))('keeps %s in the work with clear: true', async (_, step) => {
    expect(await rolledBack(step, { ...SEPARATE, clear: true })).toEqual({ hasLeaked: false, warnings: [] });
  });

  it.each(Object.entries(CHANGES))('does not warn if a savepoint flushes %s', async (_, step) => {
    expect(await rolledBack(step, {})).toEqual({ hasLeaked: false, warnings: [] });
  });

  it.each(Object.entries(HARMLESS))(
    'does not warn of %s, which REQUIRES_NEW leaves alone',
    async (_, step) => {
      expect(await rolledBack(step, SEPARATE)).toEqual({ hasLeaked: false, warnings: [] });
    },
  );
}

import { Bank } from '../../../orm/bank.js';
import type { Library } from '../../../orm/libraries.js';
import { type DatabaseKind, describeOnDatabases } from '../../../support/databases.js';
import { attemptTransactionRules } from './attempt-transactions.js';

export function describeWithAdapter(name: string, library: Library, kinds: readonly DatabaseKind[]): void {
  describeOnDatabases(kinds, `attempt.transaction() with ${name}`, (_start, _dialect, kind) => {
    const bank = new Bank(kind, library);
    attemptTransactionRules(async () => {
      const [{ locks, db, client }, { id, key, balance }] = [await bank.replica(), await bank.account()];
      return {
        locks,
        database: db,
        key,
        add: (tx, amount) =>
          client.execute(tx, `UPDATE account SET balance = balance + ${amount} WHERE id = ${id}`),
        inOwnTransaction: (work) => db.transaction(work as never),
        balance,
        admin: bank.admin,
      };
    });
  });
}

import { inspect } from 'node:util';

import { installWriteTriggerSql, type WriteTriggerOptions } from 'nestjs-distributed-lock/orm';

import type { Bank } from '../bank.js';

export const dialectOf = ({ kind }: Bank) => (kind === 'postgres' ? 'postgres' : 'mysql');

export async function install(bank: Bank, table: string, options?: WriteTriggerOptions): Promise<void> {
  for (const sql of installWriteTriggerSql(dialectOf(bank), table, options)) await bank.admin.query(sql);
}

/** `rejected` if the trigger has rejected the work. Each library wraps that error in its own way. Other errors are thrown. */
export async function outcomeOf(work: PromiseLike<unknown>): Promise<'passed' | 'rejected'> {
  try {
    await work;
    return 'passed';
  } catch (error) {
    if (/UNFENCED_WRITE: \w+ of \S+\. Use the tx of db\.transaction\(\)/.test(inspect(error)))
      return 'rejected';
    throw error;
  }
}

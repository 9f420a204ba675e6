import { inspect } from 'node:util';

import { installWriteTriggerSql } from 'nestjs-distributed-lock/orm';

import type { Bank } from '../bank.js';

export const dialectOf = ({ kind }: Bank) => (kind === 'postgres' ? 'postgres' : 'mysql');

export async function install(
  bank: Bank,
  table: string,
  options: Parameters<typeof installWriteTriggerSql>[2],
): Promise<void> {
  for (const sql of installWriteTriggerSql(dialectOf(bank), table, options)) await bank.admin.query(sql);
}

/** `rejected` if the trigger has rejected the work with that advice, however the library wraps it. Other errors are thrown. */
export async function outcomeOf(work: PromiseLike<unknown>, advice = ''): Promise<'passed' | 'rejected'> {
  try {
    await work;
    return 'passed';
  } catch (error) {
    if (new RegExp(`UNFENCED_WRITE: \\w+ of \\S+\\. ${advice}`).test(inspect(error))) return 'rejected';
    throw error;
  }
}

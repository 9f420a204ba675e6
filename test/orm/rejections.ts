import { inspect } from 'node:util';

/** Our two errors for a statement after the end of its transaction, and those of Kysely, Sequelize and Prisma 8, which may check first. */
export const TRANSACTION_IS_OVER =
  /its fenced transaction has (?:failed|ended)|session of this transaction has ended|Transaction is already rolled back|rollback has been called|RUNTIME\.TRANSACTION_CLOSED/;

/** The error of `work` as text, with its causes, because some ORMs wrap the error of a statement. */
export async function rejectionOf(work: PromiseLike<unknown> | undefined): Promise<string> {
  try {
    await work;
  } catch (error) {
    return inspect(error);
  }
  throw new Error('The work has succeeded, and should have failed.');
}

// Checks the updates that book money.
import type { UpdateResult } from 'typeorm';

/** @throws {Error} the update has matched no row, as when the row is deleted or a policy hides it */
export function requireRow({ affected }: UpdateResult, row: string): void {
  if (!affected) throw new Error(`${row} was not updated, because it is missing or not visible.`);
}

// The fence checks who writes, and not what that owner has read. A secondary may lack the last owner's write.

import { fieldsOf } from './collection-writes.js';

/** `primaryPreferred` reads from a secondary only while there is no primary. */
const SECONDARY_MODES: readonly unknown[] = ['secondary', 'secondaryPreferred', 'nearest'];

/**
 * The mistake, if `subject` reads from secondaries.
 *
 * @param preference the value of `option`: a mode, or an object that has one
 */
export function secondaryReads(subject: string, option: string, preference: unknown): readonly string[] {
  const { mode = preference } = fieldsOf(preference);
  if (!SECONDARY_MODES.includes(mode)) return [];
  return [
    `${subject} has the read preference "${String(mode)}". Under a lock, a read from a secondary can miss the last owner's write, ` +
      `which is then overwritten. Remove its option ${option}, and set a read preference only on the queries that may be out of date.`,
  ];
}

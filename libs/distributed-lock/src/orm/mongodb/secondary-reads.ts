// The fence checks who writes, and not what that owner has read. A secondary may lack the last owner's write.

import { warnOnce } from '../../core/index.js';
import { fieldsOf } from './collection-writes.js';

/** `primaryPreferred` reads from a secondary only while there is no primary. */
const SECONDARY_MODES: readonly unknown[] = ['secondary', 'secondaryPreferred', 'nearest'];

/** @param preference the value of `option`: a mode, or an object that has one */
export function warnOfSecondaryReads(subject: string, option: string, preference: unknown): void {
  const { mode = preference } = fieldsOf(preference);
  if (SECONDARY_MODES.includes(mode))
    warnOnce('MONGODB_READS_SECONDARY', { subject, option, mode: String(mode) });
}

// Lets an attempt settle a record that a retry has stopped, because the attempt's lease had expired in a stall or an
// outage. The attempt knows what the retry did not, so no operator has to find out. `OwnedRecord` calls it.

import { commandTimeoutMs, withinTime } from '../../core/index.js';
import { noteIdOf } from '../records/stop-marks.js';
import type { Claimed, RecordEnding } from '../store/idempotency-store.js';
import type { StoreCall } from './store-call.js';
import { matchesRequest } from './record-matching.js';

/**
 * Stores the result of work that has returned, or frees the record of work that has not begun. Never rejects.
 *
 * @param ending what the store has just refused
 */
export async function settleLate(
  call: StoreCall,
  attempt: Pick<Claimed, 'fence' | 'takenOver'>,
  ending: RecordEnding,
): Promise<'settled' | 'refused'> {
  const { store, clock, identity, options } = call;
  const hasResult = ending.kind === 'done' && ending.result.outcome !== 'error';
  const hadNoEffect = ending.kind === 'freed' && !ending.countsAttempt && !attempt.takenOver;
  if (options.onCrash !== 'stop' || !(hasResult || hadNoEffect)) return 'refused';
  const { id } = identity;
  const timeoutMs = commandTimeoutMs(options.leaseMs);
  const settle = async (): Promise<'settled' | 'refused'> => {
    const record = await store.read(id, timeoutMs);
    if (record?.state !== 'abandoned') return 'refused';
    if (hasResult) {
      if (!matchesRequest(call, record.fingerprint)) return 'refused';
      if ((await store.resolve(id, ending.result, ending.keepMs, timeoutMs)) !== 'resolved') return 'refused';
    } else if (
      record.fence !== attempt.fence ||
      (await store.forget(id, timeoutMs, attempt.fence)) !== 'forgotten'
    )
      return 'refused';
    await store.forget(noteIdOf(id), timeoutMs).catch(() => undefined); // It also expires by itself.
    return 'settled';
  };
  return withinTime(clock, timeoutMs, settle).catch(() => 'refused');
}

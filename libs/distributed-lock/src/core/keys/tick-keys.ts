// Recognizes the lock keys of scheduled ticks, so that metrics and reports can omit those locks.
// scheduling/tick-markers.ts builds the keys.

/** True for the key of a tick's lock. */
export function isTick(key: string): boolean {
  return / @ \d{4,}-\d\d-\d\dT[\d:.]+Z$/.test(key);
}

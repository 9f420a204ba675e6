// Recognizes the lock of a scheduled tick, whose key scheduling/tick-markers.ts builds. Metrics and reports omit it.

/** True for the key of a tick's lock. */
export function isTick(key: string): boolean {
  return / @ \d{4,}-\d\d-\d\dT[\d:.]+Z$/.test(key);
}

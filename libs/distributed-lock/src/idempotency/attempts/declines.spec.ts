// test/guarantees/idempotency/payments/declines.both.spec.ts has the declines of real requests.
import { ManualClock } from '../../../test/lock-bench.js';
import type { RunOnceCall } from '../claims/owned-record.js';
import { forgetDecline, mayFollowDecline } from './declines.js';

function callWith(finalErrors?: object): RunOnceCall {
  return {
    store: { read: () => Promise.resolve(null) },
    clock: new ManualClock(),
    identity: { id: 'order-1' },
    options: { leaseMs: 30_000, finalErrors },
    local: {},
  } as never;
}

const DECLINES = { isDecline: () => true };

describe('a new try', () => {
  it('reads the record of another request only if its method stores declines', () => {
    const calls = [callWith(DECLINES), callWith()];
    expect(calls.map((call) => mayFollowDecline(call, { kind: 'mismatch' } as never))).toEqual([true, false]);
  });

  it('claims again if another new try has deleted the decline', async () => {
    expect(await forgetDecline(callWith(DECLINES))).toBe(true);
  });
});

import { ManualClock } from '../../../test/lock-bench.js';
import { LateClaims } from './late-claims.js';

it('tracks at most 10,000 late claims, so that an outage takes bounded memory', async () => {
  const claims = new LateClaims(new ManualClock());
  const undo = () => Promise.resolve('refused' as const);
  const tracked = Array.from({ length: 10_001 }, (_, i) => claims.track(String(i), 30_000, undo));
  expect([claims.has('9999'), claims.has('10000')]).toEqual([true, false]);
  claims.close();
  await Promise.all(tracked);
});

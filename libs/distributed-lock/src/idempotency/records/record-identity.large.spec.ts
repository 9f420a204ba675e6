import { fingerprintOf } from './record-identity.js';

it('a fingerprint tells long texts apart by their last character', () => {
  const start = 'x'.repeat(10_000_000);
  expect(fingerprintOf(`${start}a`)).not.toBe(fingerprintOf(`${start}b`));
});

it('a fingerprint tells deeply nested values apart', () => {
  const nested = (levels: number): unknown => JSON.parse('['.repeat(levels) + ']'.repeat(levels));
  expect(fingerprintOf(nested(1_001))).not.toBe(fingerprintOf(nested(1_002)));
});

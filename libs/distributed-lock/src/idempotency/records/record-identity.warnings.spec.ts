import { warningsIn } from '../../../test/spied-warnings.js';
import { fingerprintOf } from './record-identity.js';

/** Its JSON has this length, with the two quotes. */
const text = (length: number): string => 'x'.repeat(length - 2);

afterEach(() => jest.restoreAllMocks());

it('a fingerprint warns once of arguments above 10 million characters, and still tells them apart', () => {
  const limit = 10_000_000;
  const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
  fingerprintOf(text(limit));
  expect(warn).not.toHaveBeenCalled();
  expect(fingerprintOf(text(limit + 1))).not.toBe(fingerprintOf(text(limit + 2)));
  expect(warningsIn(warn, 'ARGUMENTS_TOO_LARGE')).toHaveLength(1);
});

it('a fingerprint tells deeply nested values apart', () => {
  const nested = (levels: number): unknown => JSON.parse('['.repeat(levels) + ']'.repeat(levels));
  expect(fingerprintOf(nested(1_001))).not.toBe(fingerprintOf(nested(1_002)));
});

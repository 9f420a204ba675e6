import { warningsIn } from '../../../test/spied-warnings.js';
import { fingerprintOf } from './record-identity.js';

const nested = (levels: number): unknown => JSON.parse('['.repeat(levels) + ']'.repeat(levels));
/** Its JSON has this length, with the two quotes. */
const text = (length: number): string => 'x'.repeat(length - 2);

afterEach(() => jest.restoreAllMocks());

it.each([
  ['VALUE_TOO_DEEP', 1_000, nested],
  ['ARGUMENTS_TOO_LARGE', 10_000_000, text],
] as const)(
  'a fingerprint warns once with %s above %d, and still tells values apart',
  (code, limit, valueOf) => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
    fingerprintOf(valueOf(limit));
    expect(warn).not.toHaveBeenCalled();
    expect(fingerprintOf(valueOf(limit + 1))).not.toBe(fingerprintOf(valueOf(limit + 2)));
    expect(warningsIn(warn, code)).toHaveLength(1);
  },
);

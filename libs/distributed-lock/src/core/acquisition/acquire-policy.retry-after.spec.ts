import { retryBusyAfterMs } from '../runtime/wait.js';

describe('a call that met a busy key', () => {
  it.each([
    ['in a second while its holder renews', 15_000, 1_000],
    ['in a second when a renewal is a little late', 9_000, 1_000],
    ['when the lease ends, if its holder has fallen silent', 7_000, 7_000],
    ['when the lease ends, if that is sooner', 300, 300],
    ['in a second when the store cannot tell', null, 1_000],
  ])('should come again %s', (_, remainingMs, expectedMs) => {
    expect(retryBusyAfterMs(remainingMs, 15_000)).toBe(expectedMs);
  });

  it('is told less than a second where all of the ttl is', () => {
    expect(retryBusyAfterMs(400, 500)).toBe(400);
  });
});

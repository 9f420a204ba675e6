import { retryBusyAfterMs } from '../runtime/wait.js';

describe('a call that finds the key busy', () => {
  it.each([
    ['in a second while its holder renews', 15_000, 1_000],
    ['in a second when a renewal is a little late', 9_000, 1_000],
    ['when the lease ends, if its holder has stopped renewing', 7_000, 7_000],
    ['when the lease ends, if that is sooner', 300, 300],
    ['in a second when the store reports no expiry', null, 1_000],
  ])('should retry %s', (_, remainingMs, expectedMs) => {
    expect(retryBusyAfterMs(remainingMs, 15_000)).toBe(expectedMs);
  });

  it('gets a retry delay under a second if the whole TTL is shorter', () => {
    expect(retryBusyAfterMs(400, 500)).toBe(400);
  });
});

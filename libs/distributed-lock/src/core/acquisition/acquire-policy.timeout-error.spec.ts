import { lockBench, outcomeOf } from '../../../test/lock-bench.js';
import type { LockServiceOptions } from '../../locks/index.js';
import type { Holder } from '../store/store.js';

const HOLDER: Holder = { ownerId: 'another', token: 7, heldMs: 60_000, remainingMs: null };
const COOLDOWN = { minHoldMs: 10_000 };

/** The error of a call that finds the key busy, in a store that then reports `holder`. */
function timeoutWith(
  holder: Holder | null,
  options: { readonly minHoldMs?: number; readonly permits?: number } = {},
  flags: LockServiceOptions['flags'] = {},
): Promise<unknown> {
  const { store, locks } = lockBench({ flags });
  store.onAcquire = () => Promise.resolve({ kind: 'busy', retryAfterMs: null });
  Object.assign(store, { offersPermits: true, look: () => Promise.resolve(holder) });
  return outcomeOf(locks.acquire('report', { waitMs: 0, ...options }));
}

describe('the help of a timeout behind a long hold', () => {
  it('does not say whether the holder is alive if the store reports no expiry', async () => {
    expect(await timeoutWith(HOLDER)).toHaveProperty(
      'help',
      expect.stringMatching(/^Its holder may hang\. .*\(set LOCK_STORE, or add --store\)/),
    );
  });

  it('has a complete command if the address of the store is known', async () => {
    expect(await timeoutWith(HOLDER, {}, { default: { store: { variable: 'REDIS_URL' } } })).toHaveProperty(
      'help',
      expect.stringMatching(/free the lock: npx .* --store "\$REDIS_URL"$/),
    );
  });
});

describe('the retry delay of a call with minHoldMs', () => {
  it.each([
    [4_000, 4_000],
    [15_000, 10_000],
  ])('with %i ms left on a lease of unknown age is %i ms', async (remainingMs, retryAfterMs) => {
    const error = await timeoutWith({ ...HOLDER, heldMs: null, remainingMs }, COOLDOWN);
    expect(error).toMatchObject({ code: 'LOCK_TIMEOUT', retryAfterMs });
  });

  it.each([
    ['the key has become free', null, undefined],
    ['one of the permits has become free', { ...HOLDER, heldMs: 0 }, 2],
    ['the store does not report when it ends', { ...HOLDER, ownerId: '', token: null }, undefined],
  ])('includes no cooldown if %s', async (_, holder, permits) => {
    expect(await timeoutWith(holder, { ...COOLDOWN, permits })).toMatchObject({
      retryAfterMs: 1_000,
      message: expect.not.stringContaining('cooldown'),
    });
  });
});

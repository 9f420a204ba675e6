import { ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { Attempt } from '../options/idempotency-options.js';
import { fingerprintOf, type IdempotentCall } from '../records/record-identity.js';

const OLD = { key: 'order:1', operation: 'pay' };
const keyOf = ({ idempotencyKey }: Attempt): string => idempotencyKey;

/** `test/compatibility` covers the records that the releases themselves write. */
function setUp() {
  const clock = new ManualClock();
  const store = memoryIdempotencyStore({ clock });
  return { store, calls: new IdempotencyService({ store, clock }) };
}

describe('a record that an earlier release has shared among users', () => {
  const of = (caller: string, withholdsResult = true): IdempotentCall => ({
    ...OLD,
    caller,
    former: { formerlyShared: { caller: undefined, withholdsResult } },
  });

  it('is replayed only if the arguments identify the user, and never run again', async () => {
    const { calls } = setUp();
    await calls.runOnce(OLD, {}, () => 'receipt');
    expect(await calls.runOnce(of('ann', false), {}, keyOf)).toBe('receipt');
    await expect(calls.runOnce(of('ann'), {}, keyOf)).rejects.toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
      message: expect.stringContaining('stored without its user') as string,
    });
  });

  it('belongs to the first user who retries its failed call, with the same idempotency key', async () => {
    const { calls } = setUp();
    const timeOut = (attempt: Attempt) => Promise.reject(new Error(keyOf(attempt)));
    const { message: forwarded } = await outcomeOf(calls.runOnce(OLD, {}, timeOut));
    expect(await calls.runOnce(of('ann'), {}, keyOf)).toBe(forwarded);
    expect(await calls.runOnce(of('ann'), {}, () => 'again')).toBe(forwarded);
    expect(await calls.runOnce(of('bob'), {}, keyOf)).not.toBe(forwarded);
  });
});

describe('a record from before the application has set caller', () => {
  const [OF_ANN, OF_BOB] = [fingerprintOf('ann'), fingerprintOf('bob')];

  it.each([
    ['its own request', OF_ANN, OF_ANN, 'old'],
    ['the request of another sender', OF_BOB, OF_ANN, 'new'],
    ['no fingerprint, like the call', '', undefined, 'old'],
    ['a fingerprint, unlike the call', OF_BOB, undefined, 'new'],
  ])('that anonymous senders still use, and that has %s', async (_, stored, fingerprint, result) => {
    const { calls } = setUp();
    await calls.runOnce(OLD, { fingerprint: stored }, () => 'old');
    const withoutCaller = { caller: undefined, key: OLD.key, fingerprint, isStillInUse: true };
    expect(await calls.runOnce({ ...OLD, caller: 'ann', former: { withoutCaller } }, {}, () => 'new')).toBe(
      result,
    );
  });
});

it('a call whose look-up of former records outlasts a shutdown still gets the stored result', async () => {
  const { calls, store } = setUp();
  await calls.runOnce(OLD, {}, () => 'receipt');
  const read = store.read.bind(store);
  jest.spyOn(store, 'close').mockResolvedValue();
  jest.spyOn(store, 'read').mockImplementationOnce(async (...args) => {
    await calls.close({ graceMs: 0 });
    return read(...args);
  });
  const renamed = { ...OLD, operation: 'Orders.pay', former: { formerOperation: OLD.operation } };
  expect(await calls.runOnce(renamed, {}, () => 'again')).toBe('receipt');
});

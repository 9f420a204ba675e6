import { ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { fencesWith, mockDatabase } from '../../../test/step-internals.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import type { Attempt } from '../options/idempotency-options.js';

it('replays the error of a transaction where DOMException is missing, as in the sandbox of an old Jest', async () => {
  const descriptor = Object.getOwnPropertyDescriptor(globalThis, 'DOMException')!;
  Reflect.deleteProperty(globalThis, 'DOMException');
  jest.resetModules();
  const { IdempotencyService } = await import('../index.js').finally(() =>
    Object.defineProperty(globalThis, 'DOMException', descriptor),
  );
  const [clock, fences] = [new ManualClock(), fencesWith(mockDatabase(undefined))];
  const calls = new IdempotencyService({
    store: memoryIdempotencyStore({ clock }),
    namespace: 'shop',
    clock,
    fences,
  });
  const errors: unknown[] = [];
  const order = ({ step, transaction }: Attempt) =>
    transaction('book', () => Promise.reject(new RangeError(`sold out in run ${errors.length + 1}`))).catch(
      (error: unknown) => {
        errors.push(error);
        const refund = () => Promise.reject(new Error('timeout'));
        return step('refund', {}, refund, { onUnknown: 'rerun', keyTtlMs: Infinity });
      },
    );
  await outcomeOf(calls.runOnce('k', {}, order));
  await outcomeOf(calls.runOnce('k', {}, order));
  expect(errors).toMatchObject(Array(2).fill({ constructor: RangeError, message: 'sold out in run 1' }));
});

it('does not complete a call that swallows the error of its last transaction, and runs that again', async () => {
  const { IdempotencyService } = await import('../index.js');
  const [clock, fences] = [new ManualClock(), fencesWith(mockDatabase(undefined))];
  const store = memoryIdempotencyStore({ clock });
  const calls = new IdempotencyService({ store, namespace: 'shop', clock, fences });
  const soldOut = new RangeError('sold out');
  const charge = jest.fn(() => 'charged');
  const book = jest.fn(() => Promise.resolve('booked')).mockRejectedValueOnce(soldOut);
  const order = async ({ step, transaction }: Attempt) => {
    await step('charge', {}, charge, { onUnknown: 'rerun', keyTtlMs: Infinity });
    return transaction('book', book).catch(() => 'not booked');
  };
  await expect(calls.runOnce('k', {}, order)).rejects.toMatchObject({
    code: 'IDEMPOTENCY_UNFINISHED',
    cause: soldOut,
  });
  expect(await calls.runOnce('k', {}, order)).toBe('booked');
  expect(charge).toHaveBeenCalledTimes(1);
});

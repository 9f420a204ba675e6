import { ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { fencesWith, mockDatabase } from '../../../test/step-internals.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { Attempt } from '../options/idempotency-options.js';

type Operation = (attempt: Attempt, effect: () => string) => Promise<string>;

describe.each<[string, Operation]>([
  [
    'a step whose key expires',
    ({ step }, effect) => step('charge', {}, effect, { onUnknown: 'rerun', keyTtlMs: 86_400_000 }),
  ],
  [
    'a step whose key never expires',
    ({ step }, effect) => step('charge', {}, effect, { onUnknown: 'rerun', keyTtlMs: Infinity }),
  ],
  ['a transaction', ({ transaction }, effect) => transaction('book', effect)],
])('%s of a standalone service', (_, operation) => {
  async function run(namespace: string | undefined) {
    const [clock, fences] = [new ManualClock(), fencesWith(mockDatabase(undefined))];
    const calls = new IdempotencyService({
      store: memoryIdempotencyStore({ clock }),
      namespace,
      clock,
      fences,
    });
    const events: string[] = [];
    calls.subscribe(({ type }) => void events.push(type));
    const effect = jest.fn(() => 'paid');
    const outcome = await outcomeOf(calls.runOnce('order', {}, (attempt) => operation(attempt, effect)));
    return { outcome, effect, events };
  }

  it('is rejected without a namespace, as a mistake and not as an outage', async () => {
    const { outcome, effect, events } = await run(undefined);
    expect(outcome).toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringMatching(/^This application has steps and no namespace\./),
    });
    expect(effect).not.toHaveBeenCalled();
    expect(events).not.toContain('store-unanswered');
  });

  it('runs with a namespace', async () => {
    expect(await run('shop')).toMatchObject({ outcome: 'paid' });
  });
});

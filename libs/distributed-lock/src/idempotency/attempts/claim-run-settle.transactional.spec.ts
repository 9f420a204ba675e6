import { gate, ManualClock, outcomeOf, settled, lockBench } from '../../../test/lock-bench.js';
import { connectionRefused } from '../../../test/scripted-store.js';
import { mockRecordTransactions } from '../../../test/step-internals.js';
import { LockConfigInvalidError } from '../../core/index.js';
import type { OuterTransaction } from '../../transaction/index.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { Attempt } from '../options/idempotency-options.js';

const INSIDE = { transactional: { claim: 'inside' } } as const;

/** `test/guarantees/idempotency/transactional-*` covers the real databases. */
function setUp() {
  const clock = new ManualClock();
  const store = memoryIdempotencyStore({ clock });
  const transactions = mockRecordTransactions(store, { manager: {} });
  Object.assign(store, { transactions });
  const ledger: string[] = [];
  const book = (): number => ledger.push('fee');
  return { clock, store, transactions, ledger, book, calls: new IdempotencyService({ store, clock }) };
}

describe.each(['first', 'inside'] as const)("a transactional call with claim: '%s'", (claim) => {
  const transactional = { claim };

  it('commits once if its wrapper calls the work again', async () => {
    const { calls, book, ledger } = setUp();
    const results: number[] = [];
    const around = async (work: () => Promise<number>) => {
      results.push(await work(), await work());
      return 0;
    };
    expect(await calls.runOnce('k', { transactional, around }, book)).toBe(1);
    expect([results, ledger]).toEqual([[1, 1], ['fee']]);
  });

  it('stores nothing if its wrapper skips the work', async () => {
    const { calls, book } = setUp();
    expect(await calls.runOnce('k', { transactional, around: () => Promise.resolve(-1) }, book)).toBe(-1);
    expect(await calls.runOnce('k', { transactional }, book)).toBe(1);
  });

  it('lets a decorator convert the result of skipped work', async () => {
    const { calls } = setUp();
    const procedure = { proceed: () => 'busy', onSkipped: (value: string) => `fallback: ${value}` };
    expect(await calls.runProcedure('k', { transactional }, procedure)).toBe('fallback: busy');
  });

  it('is never resumed, and rejects steps, which a rollback would not undo', async () => {
    const { calls, book, ledger } = setUp();
    const work = async ({ resumed, step, transaction }: Attempt) => {
      await expect(step('charge', {}, book, { onUnknown: 'reject' })).rejects.toThrow('"charge" did not run');
      await expect(transaction('book', book)).rejects.toThrow('"book" did not run');
      return resumed;
    };
    expect([await calls.runOnce('k', { transactional }, work), ledger]).toEqual([false, []]);
  });

  it('gives its result to no other request, but to a retry that compares nothing', async () => {
    const { calls, book, ledger } = setUp();
    await calls.runOnce('k', { transactional, fingerprint: '10 EUR' }, book);
    await expect(calls.runOnce('k', { transactional, fingerprint: '99 EUR' }, book)).rejects.toMatchObject({
      code: 'IDEMPOTENCY_KEY_REUSED',
    });
    expect([await calls.runOnce('k', { transactional }, book), ledger]).toEqual([1, ['fee']]);
  });
});

describe('a transactional call that claims first', () => {
  it('reports an unknown outcome if its COMMIT fails with a final error, and the record cannot be read', async () => {
    const { calls, store, transactions, book } = setUp();
    const lost = new Error('connection lost');
    const commit = transactions.settleWithin.bind(transactions);
    jest
      .spyOn(transactions, 'settleWithin')
      .mockImplementationOnce((...args) => commit(...args).then(() => Promise.reject(lost)));
    jest.spyOn(store, 'read').mockImplementationOnce(connectionRefused);
    const options = { transactional: true, finalErrors: { describe: String, revive: () => lost } };
    await expect(calls.runOnce('k', options, book)).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'unknown',
      cause: lost,
    });
  });

  it('does not run its work if the database is closed while it waits for a lock', async () => {
    const { calls, store, book, ledger } = setUp();
    const around = (work: () => Promise<number>) => {
      Object.assign(store, { transactions: undefined });
      return work();
    };
    await expect(calls.runOnce('k', { transactional: true, around }, book)).rejects.toThrow(
      'has no transactions',
    );
    expect([ledger, await calls.inspect('k')]).toMatchObject([[], { state: 'absent' }]);
  });
});

describe('a call that claims inside its transaction', () => {
  it.each([
    ['STORE_UNAVAILABLE', new Error('too many connections')],
    ['LOCK_CONFIG_INVALID', new LockConfigInvalidError('The table is missing.')],
  ])('fails with %s if that transaction cannot begin', async (code, error) => {
    const { calls, transactions, book, ledger } = setUp();
    jest.spyOn(transactions, 'claimWithin').mockRejectedValue(error);
    await expect(calls.runOnce('k', { ...INSIDE, waitMs: 0 }, book)).rejects.toMatchObject({
      code,
      message: expect.stringContaining(error.message) as string,
    });
    expect([ledger, await calls.inspect('k')]).toEqual([[], null]);
  });

  it('leaves the record to a retry that has claimed it after the rollback', async () => {
    const { calls, store, transactions } = setUp();
    const [rolledBack, retryBegun, paid] = [gate(), gate(), gate<string>()];
    const transact = transactions.claimWithin.bind(transactions);
    jest.spyOn(transactions, 'claimWithin').mockImplementationOnce((...args) =>
      transact(...args).finally(() => {
        rolledBack.open();
        return retryBegun.passed;
      }),
    );
    const boom = new Error('boom');
    const first = outcomeOf(calls.runOnce('k', INSIDE, () => Promise.reject(boom)));
    await rolledBack.passed;
    const [settle, sent] = [store.settle.bind(store), [] as string[]];
    jest.spyOn(store, 'settle').mockImplementation((...args) => (sent.push(args[2].kind), settle(...args)));
    const retry = calls.runOnce('k', INSIDE, () => (retryBegun.open(), paid.passed));
    expect([await first, await calls.inspect('k')]).toMatchObject([boom, { state: 'running' }]);
    paid.open('paid');
    expect([await retry, sent]).toEqual(['paid', ['done']]);
  });
});

describe("a call in its caller's transaction", () => {
  it.each([
    ['before its lease ends', 0, ['claimed', 'completed']],
    ['after a takeover', 30_000, ['claimed', 'lease-lost']],
  ])('is reported as completed only if it stores its result: a commit %s', async (_, pauseMs, expected) => {
    const { clock, store } = setUp();
    const hooks: Parameters<OuterTransaction['defer']>[0][] = [];
    const outer: OuterTransaction = { defer: (hook) => void hooks.push(hook) };
    const events: string[] = [];
    const { fences, runtime } = lockBench().locks;
    jest.spyOn(runtime.transactions, 'outerTransaction').mockReturnValue(outer);
    const calls = new IdempotencyService({ store, clock, fences });
    calls.subscribe(({ type }) => void events.push(type));
    await calls.runOnce('k', {}, () => 'first');
    clock.block(pauseMs);
    const retry = { waitMs: 0, onCrash: 'rerun' } as const;
    await outcomeOf(new IdempotencyService({ store, clock }).runOnce('k', retry, () => 'second'));
    await clock.advance(0);
    await hooks[0]!.settle('committed');
    await settled();
    expect(events).toEqual(expected);
  });
});

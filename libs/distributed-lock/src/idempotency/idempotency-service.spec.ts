import { gate, ManualClock, outcomeOf, settled } from '../../test/lock-bench.js';
import { LockTimeoutError } from '../core/index.js';
import { memoryIdempotencyStore } from '../stores/memory/index.js';
import { IdempotencyService } from './idempotency-service.js';
import type { IdempotencyServiceOptions } from './service-options.js';
import { type IdempotencyEvent } from './outcomes/idempotency-events.js';
import { type Attempt } from './options/idempotency-options.js';
import { type IdempotencyStore } from './store/idempotency-store.js';
import { fingerprintOf } from './records/record-identity.js';

const LEASE_MS = 30_000;

interface Bench {
  readonly clock: ManualClock;
  readonly store: IdempotencyStore;
  readonly calls: IdempotencyService;
  readonly events: IdempotencyEvent[];
  /** As another process has it, on the same store. */
  other(): IdempotencyService;
  typesOfEvents(): string[];
}

function bench(options: Partial<IdempotencyServiceOptions> = {}): Bench {
  const clock = new ManualClock();
  const store = memoryIdempotencyStore({ clock });
  const events: IdempotencyEvent[] = [];
  const service = (): IdempotencyService =>
    new IdempotencyService({ store, clock, onEvent: (event) => void events.push(event), ...options });
  return {
    clock,
    store,
    events,
    calls: service(),
    other: service,
    typesOfEvents: () => events.map(({ type }) => type),
  };
}

/** Begins a body and leaves it hanging, as a process that was killed would. */
async function crashed({ clock, other }: Bench, key = 'k'): Promise<void> {
  const begun = gate();
  void outcomeOf(other().runOnce(key, {}, () => (begun.open(), new Promise(() => undefined))));
  await begun.passed;
  clock.block(LEASE_MS); // no timer fires, so no heartbeat is sent
}

describe('runOnce', () => {
  it('runs the body once and gives every caller its result, with its types', async () => {
    const { calls, other, typesOfEvents } = bench();
    let runs = 0;
    const work = (): Promise<object> =>
      Promise.resolve({ run: ++runs, at: new Date(5), total: 10n, none: undefined });
    const first = await calls.runOnce('k', {}, work);
    expect(await other().runOnce('k', {}, work)).toStrictEqual(first);
    expect(await calls.runOnce('k', {}, work)).not.toBe(first); // no caller shares an object with the store
    expect(runs).toBe(1);
    expect(typesOfEvents()).toEqual(['claimed', 'completed', 'replayed', 'replayed']);
  });

  it.each<[string, unknown]>([
    ['nothing', undefined],
    ['null', null],
    ['false', false],
    ['an empty text', ''],
    ['0', 0],
  ])('gives %s again as what it is', async (_, value) => {
    const { calls } = bench();
    let runs = 0;
    const work = (): unknown => (runs++, value);
    expect(await calls.runOnce('k', {}, work)).toBe(value);
    expect(await calls.runOnce('k', {}, work)).toBe(value);
    expect(runs).toBe(1);
  });

  it('lets a second caller wait for the first, and gives it the same result', async () => {
    const { clock, calls, other } = bench();
    const [begun, finish] = [gate(), gate<string>()];
    const first = calls.runOnce('k', {}, () => (begun.open(), finish.passed));
    await begun.passed;
    const seconds = [calls, other(), other()].map((each) => each.runOnce('k', {}, () => 'again'));
    await clock.advance(400);
    finish.open('once');
    expect(await first).toBe('once');
    await clock.advance(1_000);
    expect(await Promise.all(seconds)).toEqual(['once', 'once', 'once']);
    expect(clock.armed).toBe(0);
  });

  it('gives a second caller a retry delay, when it may not or will not wait longer', async () => {
    const { clock, calls, store } = bench();
    const [begun, finish] = [gate(), gate()];
    const first = calls.runOnce('k', {}, () => (begun.open(), finish.passed));
    await begun.passed;
    const atOnce = await outcomeOf(calls.runOnce('k', { waitMs: 0 }, () => 1));
    expect(atOnce).toMatchObject({
      code: 'IDEMPOTENCY_IN_PROGRESS',
      statusCode: 409,
      retryAfterMs: 1_000,
    });
    const reads = jest.spyOn(store, 'read');
    const later = outcomeOf(calls.runOnce('k', { waitMs: 200 }, () => 1));
    const stop = new AbortController();
    const stopped = outcomeOf(calls.runOnce('k', { signal: stop.signal }, () => 1));
    await clock.advance(100);
    stop.abort();
    expect(await stopped).toMatchObject({ code: 'IDEMPOTENCY_IN_PROGRESS', outcome: 'not-started' });
    await clock.advance(100);
    expect(await later).toMatchObject({ code: 'IDEMPOTENCY_IN_PROGRESS', waitedMs: 200 });
    expect(reads.mock.calls.length).toBeLessThan(20);
    finish.open();
    await first;
    expect(clock.armed).toBe(0);
  });

  it('bounds its waiters: beyond a thousand, a caller is rejected immediately', async () => {
    const { clock, calls } = bench();
    const [begun, finish] = [gate(), gate()];
    const first = calls.runOnce('k', {}, () => (begun.open(), finish.passed));
    await begun.passed;
    const waiting = Array.from({ length: 1_000 }, () => outcomeOf(calls.runOnce('k', {}, () => 1)));
    await settled();
    expect(await outcomeOf(calls.runOnce('k', {}, () => 1))).toMatchObject({
      code: 'IDEMPOTENCY_IN_PROGRESS',
    });
    finish.open();
    await first;
    await clock.advance(1_000);
    await Promise.all(waiting);
  });

  it('rejects a key that comes with another request, also while the first is running', async () => {
    const { calls } = bench();
    const [begun, finish] = [gate(), gate<string>()];
    const fingerprints = [fingerprintOf({ amount: 1 }), fingerprintOf({ amount: 2 })] as const;
    const first = calls.runOnce('k', { fingerprint: fingerprints[0] }, () => (begun.open(), finish.passed));
    await begun.passed;
    const rejected = (): Promise<unknown> =>
      outcomeOf(calls.runOnce('k', { fingerprint: fingerprints[1] }, () => 'b'));
    expect(await rejected()).toMatchObject({ code: 'IDEMPOTENCY_KEY_REUSED', statusCode: 422 });
    finish.open('a');
    await first;
    expect(await rejected()).toMatchObject({ code: 'IDEMPOTENCY_KEY_REUSED' });
    expect(await calls.runOnce('k', { fingerprint: fingerprints[0] }, () => 'b')).toBe('a');
  });

  it("never gives one caller another caller's result", async () => {
    const { calls } = bench();
    const as = (caller: string): Promise<string> =>
      calls.runOnce({ key: 'k', operation: 'pay', caller }, {}, () => caller);
    expect([await as('a'), await as('b'), await as('a')]).toEqual(['a', 'b', 'a']);
  });

  it('lets other keys nest, each with its own attempt', async () => {
    const { calls } = bench();
    const keys = await calls.runOnce('a', {}, async (outer) => {
      const inner = await calls.runOnce('b', {}, ({ idempotencyKey }) => idempotencyKey);
      return [outer.idempotencyKey, inner];
    });
    expect(keys).toEqual(['a', 'b']);
  });

  it('waits for its own body like any other caller, and then advises another key', async () => {
    const { clock, calls } = bench();
    const work = jest.fn();
    const outer = calls.runOnce('k', {}, async () => {
      const rejected = await outcomeOf(calls.runOnce('k', { waitMs: 300 }, work));
      expect(rejected).toMatchObject({
        code: 'IDEMPOTENCY_IN_PROGRESS',
        waitedMs: 300,
        message: expect.stringContaining(
          'The method has called itself, so give the inner call a key of its own.',
        ),
      });
      return 'done';
    });
    await clock.advance(300);
    expect(await outer).toBe('done');
    expect(work).not.toHaveBeenCalled();
  });

  it('retains a result for retentionMs from completion on, and then begins anew with a higher fence', async () => {
    const { clock, calls, events } = bench();
    const finish = gate();
    const first = calls.runOnce('k', { retentionMs: 1_000 }, () => finish.passed);
    await clock.advance(60_000);
    finish.open();
    await first;
    clock.block(999);
    await calls.runOnce('k', {}, () => 'new');
    clock.block(1);
    expect(await calls.runOnce('k', {}, () => 'new')).toBe('new');
    const fences = events.flatMap((event) => (event.type === 'claimed' ? [event.fence] : []));
    expect(fences).toHaveLength(2);
    expect(fences[1]).toBeGreaterThan(fences[0] as number);
  });

  const WRONG_DEFAULTS: [object, RegExp][] = [
    [{ leaseMs: 0 }, /leaseMs is 0/],
    [{ leaseMs: 'soon' }, /leaseMs is 'soon'/],
    [{ leaseMs: Infinity }, /leaseMs is Infinity/],
    [{ retentionMs: NaN }, /retentionMs is NaN/],
    [{ retentionMs: null }, /retentionMs is null/],
    [{ unknownRetentionMs: -1 }, /unknownRetentionMs is -1/],
    [{ waitMs: -1 }, /waitMs is -1/],
    [{ maxAttempts: 0 }, /maxAttempts is 0/],
    [{ maxResultBytes: 1.5 }, /maxResultBytes is 1.5/],
  ];

  it.each(WRONG_DEFAULTS)('rejects the default %j by name', (defaults, message) => {
    expect(() => bench({ defaults })).toThrow(message);
  });

  it.each<[object, RegExp]>([...WRONG_DEFAULTS, [{ onCrash: 'retry' }, /onCrash/]])(
    'rejects %j by name, before anything runs',
    async (options, message) => {
      const { calls, events } = bench();
      const rejection = await outcomeOf(calls.runOnce('k', options, () => 1));
      expect(rejection).toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringMatching(message),
      });
      expect(events).toEqual([]);
    },
  );
});

describe('a store option that is no store', () => {
  it.each([['redis://127.0.0.1'], [() => undefined], [undefined]])(
    'is rejected with the fix: %p',
    (store) => {
      expect(() => new IdempotencyService({ store: store as never })).toThrow(
        /needs an idempotency store.*records\(\)/,
      );
    },
  );
});

describe('a body that fails', () => {
  const boom = new Error('gateway down');

  it('frees the key and keeps counting its attempts; the next one may even send something else', async () => {
    const { calls } = bench();
    const attempts: number[] = [];
    const failing = ({ attempt }: Attempt): never => {
      attempts.push(attempt);
      throw boom;
    };
    for (const fingerprint of ['1:a', '1:b']) {
      expect(await outcomeOf(calls.runOnce('k', { fingerprint }, failing))).toBe(boom);
    }
    expect(await calls.inspect('k')).toMatchObject({ state: 'absent', attempt: 2 });
    expect(await calls.runOnce('k', { fingerprint: '1:c' }, ({ attempt }) => attempt)).toBe(3);
    expect(attempts).toEqual([1, 2]);
  });

  it('counts no attempt when what was around it failed or skipped before the body began', async () => {
    const { calls, typesOfEvents } = bench();
    const busy = new LockTimeoutError('busy', { retryAfterMs: 1 });
    const around = (): Promise<never> => Promise.reject(busy);
    expect(await outcomeOf(calls.runOnce('k', { around }, () => 1))).toBe(busy);
    expect(await calls.inspect('k')).toBeNull();
    expect(
      await calls.runOnce<number | string>('k', { around: () => Promise.resolve('skipped') }, () => 1),
    ).toBe('skipped');
    expect(await calls.inspect('k')).toBeNull();
    expect(typesOfEvents()).not.toContain('completed');
    expect(await calls.runOnce('k', { around: (body) => body() }, ({ attempt }) => attempt)).toBe(1);
  });

  it.each(['LEASE_LOST', 'LEASE_UNCERTAIN', 'FENCED_OUT'] as const)(
    'with %s leaves the record lapsed at once, so that onCrash decides and nothing is silently run twice',
    async (code) => {
      const { calls } = bench();
      const { LeaseLostError, LeaseUncertainError, FencedOutError } = await import('../core/index.js');
      const errors = {
        LEASE_LOST: new LeaseLostError('m', { reason: 'expired' }),
        LEASE_UNCERTAIN: new LeaseUncertainError('m', {}),
        FENCED_OUT: new FencedOutError('m', {}),
      };
      const failing = (): never => {
        throw errors[code];
      };
      expect(await outcomeOf(calls.runOnce('k', {}, failing))).toBe(errors[code]);
      expect(await calls.inspect('k')).toMatchObject({ state: 'lapsed', attempt: 1 });
      expect(await outcomeOf(calls.runOnce('k', { onCrash: 'reject' }, () => 1))).toMatchObject({
        code: 'IDEMPOTENCY_OUTCOME_UNKNOWN',
        statusCode: 503,
      });
    },
  );

  it('is stored when the application declares the error final, and is replayed as that error', async () => {
    const { calls } = bench();
    class Declined extends Error {
      constructor(readonly reason: string) {
        super(`declined: ${reason}`);
      }
    }
    const finalErrors = {
      describe: (error: unknown) => (error instanceof Declined ? { reason: error.reason } : undefined),
      revive: (description: unknown) => new Declined((description as Declined).reason),
    };
    let runs = 0;
    const declined = (): never => {
      throw new Declined(`no money ${++runs}`);
    };
    await outcomeOf(calls.runOnce('k', { finalErrors }, declined));
    const again = await outcomeOf(calls.runOnce('k', { finalErrors }, declined));
    expect(again).toBeInstanceOf(Declined);
    expect(again).toMatchObject({ reason: 'no money 1' });
    expect(await outcomeOf(calls.runOnce('k', {}, declined))).toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
    });
    expect(await outcomeOf(calls.runOnce('other', { finalErrors }, () => Promise.reject(boom)))).toBe(boom);
    expect(await calls.inspect('other')).toMatchObject({ state: 'absent' });
  });
});

const RERUN = { defaults: { onCrash: 'rerun' } } as const;

describe('after a crash', () => {
  it('the next caller waits for the lease, takes over with a higher fence, and runs the body again', async () => {
    const test = bench(RERUN);
    const { clock, calls, events } = test;
    await crashed(test);
    clock.block(-1); // not over yet
    const next = calls.runOnce('k', {}, ({ attempt, takenOver, fence }) => ({ attempt, takenOver, fence }));
    await clock.advance(1_000);
    const first = events[0];
    expect(await next).toMatchObject({ attempt: 2, takenOver: true });
    expect((await next).fence).toBeGreaterThan(first?.type === 'claimed' ? first.fence : Infinity);
  });

  it('with onCrash reject it is never run again until an operator has said how it ended', async () => {
    const test = bench();
    const { calls, other } = test;
    await crashed(test);
    const reject = (): Promise<unknown> =>
      outcomeOf(calls.runOnce<unknown>('k', { onCrash: 'reject' }, () => 'again'));
    for (let i = 0; i < 2; i += 1)
      expect(await reject()).toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN', outcome: 'unknown' });
    expect(await outcomeOf(other().runOnce('k', {}, () => 'again'))).toMatchObject({
      code: 'IDEMPOTENCY_OUTCOME_UNKNOWN',
    });
    expect(await calls.resolve('k', { paid: 5n })).toBe('resolved');
    expect(await reject()).toEqual({ paid: 5n });
    expect(await calls.resolve('k', 'otherwise')).toBe('refused');
  });

  it('the outcome stays unknown for longer than results are retained', async () => {
    const test = bench();
    const { clock, calls } = test;
    await crashed(test);
    clock.block(29 * 24 * 60 * 60 * 1_000);
    expect(await outcomeOf(calls.runOnce('k', { onCrash: 'reject' }, () => 1))).toMatchObject({
      code: 'IDEMPOTENCY_OUTCOME_UNKNOWN',
    });
  });

  it('a hook finds out what happened: completed, to be run, or unknown', async () => {
    for (const verdict of [{ completed: 'found' }, 'rerun', 'reject'] as const) {
      const test = bench();
      await crashed(test);
      const seen: unknown[] = [];
      const onCrash = (attempt: Attempt): typeof verdict => {
        seen.push(attempt.idempotencyKey, attempt.attempt);
        return verdict;
      };
      const result = await outcomeOf(test.calls.runOnce<string>('k', { onCrash }, () => 'run'));
      expect(seen).toEqual(['k', 2]);
      const ofWork = verdict === 'rerun' ? 'run' : 'found';
      const unknown = expect.objectContaining({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
      expect(result).toEqual(verdict === 'reject' ? unknown : ofWork);
      const state = verdict === 'reject' ? 'abandoned' : 'done';
      expect(await test.calls.inspect('k')).toMatchObject({ state });
    }
  });

  it('a hook that fails has found out nothing: the next caller runs it again, and no attempt is counted', async () => {
    const test = bench();
    await crashed(test);
    const onCrash = jest
      .fn()
      .mockRejectedValueOnce(new Error('no network'))
      .mockResolvedValue({ completed: 'found' });
    expect(await outcomeOf(test.calls.runOnce('k', { onCrash }, () => 'run'))).toMatchObject({
      message: 'no network',
    });
    expect(await test.calls.inspect('k')).toMatchObject({ state: 'lapsed', attempt: 1 });
    expect(await test.calls.runOnce('k', { onCrash }, () => 'run')).toBe('found');
  });

  it('whoever takes over and does not get to the body leaves it to the next to find out what happened', async () => {
    const test = bench(RERUN);
    await crashed(test);
    const busy = new LockTimeoutError('busy', { retryAfterMs: 1 });
    const rejected = (): Promise<string> => Promise.reject(busy);
    const skipped = (): Promise<string> => Promise.resolve('skipped');
    expect(await outcomeOf(test.calls.runOnce('k', { around: rejected }, () => 'run'))).toBe(busy);
    expect(await test.calls.runOnce('k', { around: skipped }, () => 'run')).toBe('skipped');
    const next = test.calls.runOnce('k', {}, ({ attempt, takenOver }) => ({ attempt, takenOver }));
    expect(await next).toEqual({ attempt: 2, takenOver: true });
  });

  it('whoever takes over and fails leaves it to the next to find out what happened, however often that is', async () => {
    const test = bench(RERUN);
    await crashed(test);
    const away = new Error('the provider is away');
    for (let tries = 0; tries < 10; tries += 1)
      expect(await outcomeOf(test.calls.runOnce('k', {}, () => Promise.reject(away)))).toBe(away);
    expect(await test.calls.runOnce('k', {}, ({ takenOver }) => takenOver)).toBe(true);
  });

  it('a call that crashes every time is given up after maxAttempts', async () => {
    const test = bench(RERUN);
    for (let attempt = 1; attempt <= 5; attempt += 1) await crashed(test);
    let runs = 0;
    const next = await outcomeOf(test.calls.runOnce('k', {}, () => ++runs));
    expect(next).toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
    expect(runs).toBe(0);
    expect(await test.calls.inspect('k')).toMatchObject({ state: 'abandoned', attempt: 5 });
    expect(await test.calls.forget('k')).toBe('forgotten');
    expect(await test.calls.runOnce('k', {}, ({ attempt }) => attempt)).toBe(1);
  });
});

describe('the lease of a record', () => {
  it('is renewed while the body runs, however long that takes, by one renewal at a time', async () => {
    const { clock, calls, other, store } = bench();
    const finish = gate<string>();
    const renew = jest.spyOn(store, 'renew');
    const first = calls.runOnce('k', {}, () => finish.passed);
    await clock.advance(300_000);
    expect(renew.mock.calls.length).toBeGreaterThanOrEqual(29);
    expect(renew.mock.calls.length).toBeLessThanOrEqual(31);
    expect(await outcomeOf(other().runOnce('k', { waitMs: 0 }, () => 1))).toMatchObject({
      code: 'IDEMPOTENCY_IN_PROGRESS',
    });
    finish.open('done');
    expect(await first).toBe('done');
    expect(clock.armed).toBe(0);
  });

  it('costs no renewal when the body is quick', async () => {
    const { calls, store } = bench();
    const renew = jest.spyOn(store, 'renew');
    await calls.runOnce('k', {}, () => 1);
    expect(renew).not.toHaveBeenCalled();
  });

  it('is lost at the deadline when no renewal gets a response; the body is notified, and may still complete before a takeover', async () => {
    const { clock, calls, store, typesOfEvents } = bench();
    const finish = gate<string>();
    jest.spyOn(store, 'renew').mockRejectedValue(new Error('no network'));
    let attempt!: Attempt;
    const first = calls.runOnce('k', {}, (mine) => ((attempt = mine), finish.passed));
    await clock.advance(29_690);
    expect(attempt.signal.aborted).toBe(false);
    expect(() => attempt.assertOwned()).not.toThrow();
    await clock.advance(10);
    expect(attempt.signal.aborted).toBe(true);
    expect(() => attempt.idempotencyKey).toThrow(/Attempt 1 at .* lost its record while it ran \(expired\)/);
    expect(typesOfEvents().filter((type) => type === 'lease-lost')).toHaveLength(1);
    clock.block(LEASE_MS);
    finish.open('done');
    expect(await first).toBe('done');
    expect(await calls.runOnce('k', {}, () => 'again')).toBe('done');
  });

  it('is reported to a stale body at its first check, before any timer has fired', async () => {
    const { clock, calls } = bench();
    const error = await calls.runOnce('k', {}, (attempt) => {
      clock.block(LEASE_MS);
      return outcomeOf(Promise.resolve().then(() => attempt.idempotencyKey));
    });
    expect(error).toMatchObject({ code: 'IDEMPOTENCY_LEASE_LOST', reason: 'expired' });
  });

  it('is not trusted after the machine was suspended, until the store has confirmed it', async () => {
    const { clock, calls } = bench();
    await calls.runOnce('k', {}, async (attempt) => {
      clock.stepWall(LEASE_MS); // the monotonic clock stood still
      expect(() => attempt.idempotencyKey).toThrow(/lost its record while it ran \(clock-jump\)/);
      expect(attempt.signal.aborted).toBe(false);
      await settled();
      expect(attempt.idempotencyKey).toBe('k');
    });
  });

  it('once taken over, belongs to the successor: the stale first caller gets the result of the second', async () => {
    const { clock, calls, other } = bench(RERUN);
    const [begun, finish] = [gate(), gate<string>()];
    const first = calls.runOnce('k', {}, () => (begun.open(), finish.passed));
    await begun.passed;
    clock.block(LEASE_MS);
    expect(await other().runOnce('k', {}, () => 'second')).toBe('second');
    finish.open('first');
    expect(await first).toBe('second');
    expect(await calls.runOnce('k', {}, () => 'third')).toBe('second');
  });

  it('once taken over before the body began, keeps it from beginning', async () => {
    const { clock, calls, other } = bench(RERUN);
    const [waits, turn] = [gate(), gate()];
    const around = (body: () => Promise<string>): Promise<string> => (waits.open(), turn.passed.then(body));
    const work = jest.fn(() => 'first');
    const first = calls.runOnce('k', { around }, work);
    await waits.passed;
    clock.block(LEASE_MS);
    expect(await other().runOnce('k', {}, () => 'second')).toBe('second');
    turn.open();
    expect(await first).toBe('second');
    expect(work).not.toHaveBeenCalled();
  });

  it('once taken over by one that still runs, the stale first caller learns that its outcome is unknown, with its value', async () => {
    const { clock, calls, other } = bench(RERUN);
    const [begun, finish, hold] = [gate(), gate<string>(), gate<string>()];
    const first = outcomeOf(calls.runOnce('k', {}, () => (begun.open(), finish.passed)));
    await begun.passed;
    clock.block(LEASE_MS);
    const second = other().runOnce('k', {}, () => hold.passed);
    await settled();
    finish.open('first');
    expect(await first).toMatchObject({
      code: 'IDEMPOTENCY_LEASE_LOST',
      value: 'first',
      outcome: 'unknown',
      statusCode: 503,
    });
    hold.open('second');
    expect(await second).toBe('second');
  });

  it('once taken over, does not let a late failure free the record of the successor', async () => {
    const { clock, calls, other } = bench(RERUN);
    const [begun, fail, hold] = [gate(), gate(), gate<string>()];
    const boom = new Error('boom');
    const first = outcomeOf(
      calls.runOnce('k', {}, () => (begun.open(), fail.passed.then(() => Promise.reject(boom)))),
    );
    await begun.passed;
    clock.block(LEASE_MS);
    const second = other().runOnce('k', {}, () => hold.passed);
    await settled();
    fail.open();
    expect(await first).toMatchObject({ code: 'IDEMPOTENCY_LEASE_LOST', cause: boom });
    expect(await calls.inspect('k')).toMatchObject({ state: 'running', attempt: 2 });
    hold.open('second');
    expect(await second).toBe('second');
  });
});

describe('a store that does not respond', () => {
  const away = new Error('ECONNRESET');

  it('at the claim: nothing runs, and the claim is freed in case it was carried out', async () => {
    const { calls, store } = bench();
    const claim = store.claim.bind(store);
    jest.spyOn(store, 'claim').mockImplementationOnce(async (...args) => {
      await claim(...args);
      throw away;
    });
    let runs = 0;
    const work = (): number => ++runs;
    const rejection = await outcomeOf(calls.runOnce('k', { waitMs: 0 }, work));
    expect(rejection).toMatchObject({
      code: 'STORE_UNAVAILABLE',
      statusCode: 503,
      outcome: 'not-started',
      cause: away,
    });
    await settled();
    expect(await calls.runOnce('k', { waitMs: 0 }, work)).toBe(1);
  });

  it('at the claim, for ever: the call ends in time whatever the driver does', async () => {
    const { clock, calls, store } = bench();
    jest.spyOn(store, 'claim').mockReturnValue(new Promise(() => undefined));
    const rejection = outcomeOf(calls.runOnce('k', { waitMs: 0 }, () => 1));
    await clock.advance(5_000);
    expect(await rejection).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    await calls.close();
    expect(clock.armed).toBe(0);
  });

  it('validly is treated as unavailable', async () => {
    for (const response of [
      null,
      undefined,
      true,
      {},
      { kind: 'claimed' },
      { kind: 'claimed', fence: '1', attempt: 1 },
      { kind: 'ok' },
    ]) {
      const { calls, store } = bench();
      jest.spyOn(store, 'claim').mockResolvedValue(response as never);
      let runs = 0;
      expect(await outcomeOf(calls.runOnce('k', { waitMs: 0 }, () => ++runs))).toMatchObject({
        code: 'STORE_UNAVAILABLE',
      });
      expect(runs).toBe(0);
    }
  });

  it('at the completion: it is sent again, and counts although its response was lost', async () => {
    const { clock, calls, store } = bench();
    const settle = store.settle.bind(store);
    jest
      .spyOn(store, 'settle')
      .mockRejectedValueOnce(away)
      .mockImplementationOnce(async (...args) => {
        await settle(...args);
        throw away;
      });
    const first = calls.runOnce('k', {}, () => 'done');
    await clock.advance(1_000);
    expect(await first).toBe('done');
    expect(await calls.runOnce('k', {}, () => 'again')).toBe('done');
  });

  it('at the completion, for ever: the caller still gets its value, and soon, since the effect is there', async () => {
    const { clock, calls, store, typesOfEvents } = bench();
    jest.spyOn(store, 'settle').mockRejectedValue(away);
    const first = calls.runOnce('k', {}, () => 'done');
    await clock.advance(2_000);
    expect(await first).toBe('done');
    expect(typesOfEvents()).toContain('store-unanswered');
    expect(typesOfEvents()).not.toContain('completed');
    await clock.advance(10 * 60_000);
    expect(clock.armed).toBe(0);
  });

  it('at the completion, for longer than the lease: the next caller waits until it is stored, and does not run', async () => {
    const { clock, calls, store } = bench();
    const settle = jest.spyOn(store, 'settle').mockRejectedValue(away);
    const first = calls.runOnce('k', {}, () => 'done');
    await clock.advance(2 * LEASE_MS);
    expect(await first).toBe('done');
    const meanwhile = outcomeOf(calls.runOnce('k', { waitMs: 0 }, () => 'again'));
    await clock.advance(2_000);
    expect(await meanwhile).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' });
    const next = calls.runOnce('k', {}, () => 'again');
    settle.mockRestore();
    await clock.advance(1_000);
    expect(await next).toBe('done');
    expect(clock.armed).toBe(0);
  });

  it('when the claim is freed: that is retried until the store responds, so that no retry waits for a call that never began', async () => {
    const { clock, calls, other, store } = bench();
    const claim = store.claim.bind(store);
    jest.spyOn(store, 'claim').mockImplementationOnce(async (...args) => {
      await claim(...args);
      throw away;
    });
    const settle = jest.spyOn(store, 'settle').mockRejectedValue(away);
    const onCrash = 'reject';
    await outcomeOf(calls.runOnce('k', { onCrash, waitMs: 0 }, () => 'first'));
    await clock.advance(10_000);
    expect(await calls.inspect('k')).toMatchObject({ state: 'running' });
    settle.mockRestore();
    await clock.advance(1_000);
    expect(await other().runOnce('k', { onCrash, waitMs: 0 }, ({ attempt }) => attempt)).toBe(1);
    expect(clock.armed).toBe(0);
  });

  it('to a claim that the network delivers after the outage, and after it was freed: it is freed once more', async () => {
    const { clock, calls, other, store } = bench();
    const claim = store.claim.bind(store);
    const lost: (() => Promise<unknown>)[] = [];
    jest.spyOn(store, 'claim').mockImplementationOnce((...args) => {
      lost.push(() => claim(...args));
      return Promise.reject(away);
    });
    const settle = jest.spyOn(store, 'settle').mockRejectedValue(away);
    await outcomeOf(calls.runOnce('k', { waitMs: 0 }, () => 1));
    await clock.advance(12_000);
    settle.mockRestore();
    await clock.advance(5_000);
    await lost[0]?.();
    expect(await calls.inspect('k')).toMatchObject({ state: 'running' });
    await clock.advance(12_000);
    expect(await other().runOnce('k', { waitMs: 0 }, ({ attempt }) => attempt)).toBe(1);
    expect(clock.armed).toBe(0);
  });

  it('to a claim that arrives late: that is freed when it has', async () => {
    const { clock, calls, other, store } = bench();
    const claim = store.claim.bind(store);
    const arrives = gate();
    jest.spyOn(store, 'claim').mockImplementationOnce((...args) => arrives.passed.then(() => claim(...args)));
    const first = outcomeOf(calls.runOnce('k', { waitMs: 0 }, () => 1));
    await clock.advance(5_000);
    expect(await first).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' });
    arrives.open();
    await settled();
    expect(await other().runOnce('k', { waitMs: 0 }, () => 'ran')).toBe('ran');
  });
});

describe('a result that cannot be stored', () => {
  it.each<[string, object, () => unknown]>([
    ['too large', { maxResultBytes: 10 }, () => 'x'.repeat(10)],
    ['a function', {}, () => () => 1],
  ])('(%s) never fails its caller, and is never run again for the others', async (_, options, work) => {
    const { calls, typesOfEvents } = bench();
    const value = await calls.runOnce('k', options, work);
    expect(typeof value).toBe(typeof work());
    expect(typesOfEvents()).toContain('result-omitted');
    let runs = 0;
    const next = await outcomeOf(calls.runOnce('k', options, () => ++runs));
    expect(next).toMatchObject({ code: 'IDEMPOTENCY_RESULT_OMITTED', outcome: 'committed', statusCode: 500 });
    expect(runs).toBe(0);
    expect(await calls.inspect('k')).toMatchObject({ state: 'done', outcome: 'omitted', resultBytes: 0 });
  });

  it('in this version, of these classes or with this key is an omitted one, not a crash', async () => {
    const { calls, store } = bench();
    await calls.runOnce('k', {}, () => 'v');
    const claim = store.claim.bind(store);
    jest.spyOn(store, 'claim').mockImplementation(async (...args) => {
      const response = await claim(...args);
      return response.kind === 'done'
        ? { ...response, result: { ...response.result, codec: 'typed-json/2' } }
        : response;
    });
    expect(await outcomeOf(calls.runOnce('k', {}, () => 'w'))).toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
    });
  });

  it('is stored unreadable where the application says so, bound to its record', async () => {
    const seal = (text: string, id: string): string => Buffer.from(`${id} ${text}`).toString('base64');
    const open = (text: string, id: string): string =>
      Buffer.from(text, 'base64')
        .toString()
        .slice(id.length + 1);
    const { calls, store } = bench({ encryption: { encrypt: seal, decrypt: open } });
    await calls.runOnce('k', {}, () => ({ iban: 'DE00' }));
    const settled = jest.spyOn(store, 'settle');
    await calls.runOnce('k2', {}, () => ({ iban: 'DE00' }));
    expect(JSON.stringify(settled.mock.calls)).not.toContain('DE00');
    expect(await calls.runOnce('k2', {}, () => null)).toEqual({ iban: 'DE00' });
    const failing = bench({
      encryption: { encrypt: () => Promise.reject(new Error('no key')), decrypt: open },
    });
    expect(await failing.calls.runOnce('k', {}, () => 'secret')).toBe('secret');
    expect(await outcomeOf(failing.calls.runOnce('k', {}, () => 'w'))).toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
    });
  });
});

describe('an operator', () => {
  it('sees a record without what is in it, and cannot forget one that is running', async () => {
    const { clock, calls } = bench();
    expect(await calls.inspect('k')).toBeNull();
    const [begun, finish] = [gate(), gate<string>()];
    const first = calls.runOnce('k', {}, () => (begun.open(), finish.passed));
    await begun.passed;
    clock.block(1_000);
    expect(await calls.inspect('k')).toMatchObject({
      state: 'running',
      attempt: 1,
      leaseRemainingMs: 29_000,
      label: 'k',
    });
    expect(await calls.forget('k')).toBe('running');
    expect(await calls.resolve('k', 1)).toBe('refused');
    finish.open('secret');
    await first;
    const view = await calls.inspect('k');
    expect(view).toMatchObject({ state: 'done', outcome: 'value', resultBytes: 8, expiresInMs: 86_400_000 });
    expect(JSON.stringify(view)).not.toContain('secret');
    expect([await calls.forget('k'), await calls.forget('k')]).toEqual(['forgotten', 'absent']);
    expect(await calls.runOnce('k', {}, () => 'new')).toBe('new');
  });

  it('gets an error when the store does not respond', async () => {
    const { calls, store } = bench();
    jest.spyOn(store, 'forget').mockRejectedValue(new Error('away'));
    expect(await outcomeOf(calls.forget('k'))).toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'unknown',
    });
  });
});

describe('a shutdown', () => {
  it('begins nothing new, waits for what runs, and leaves alone what does not end in time', async () => {
    const { clock, calls } = bench();
    const [begun, finish] = [gate(), gate()];
    const first = calls.runOnce('k', {}, () => (begun.open(), finish.passed));
    await begun.passed;
    let closed = false;
    const closing = calls.close({ graceMs: 5_000 }).then(() => (closed = true));
    expect(await outcomeOf(calls.runOnce('k2', {}, () => 1))).toMatchObject({
      code: 'SHUTTING_DOWN',
      outcome: 'not-started',
    });
    await clock.advance(4_000);
    expect(closed).toBe(false);
    await clock.advance(1_000);
    await closing;
    expect(await calls.inspect('k')).toMatchObject({ state: 'running' });
    finish.open();
    await first;
    expect(clock.armed).toBe(0);
  });

  it('leaves no timer behind for work that hangs, and frees its record at the end of the lease', async () => {
    const { clock, calls } = bench();
    const begun = gate();
    void calls.runOnce('k', {}, () => (begun.open(), new Promise(() => {}))).catch(() => {});
    await begun.passed;
    await calls.close({ graceMs: 0 });
    await clock.advance(600_000);
    expect(await calls.inspect('k')).toMatchObject({ state: 'lapsed' });
    expect(clock.armed).toBe(0);
  });

  it('is over at once when nothing runs', async () => {
    const { calls, clock } = bench();
    await calls.close();
    expect(clock.armed).toBe(0);
  });
});

import {
  type Attempt,
  IdempotencyService,
  type IdempotencyServiceOptions,
  systemClock,
  LockService,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';

import { eventually } from '../../../support/eventually.js';
import { connectionTo, deliver, dropRequest } from './faulty-store.js';
import { Declined, failing, Provider, RateLimited, told, WITH_KEYS } from './provider.js';
import { collectWarnings } from './warnings.js';

/** Test access to one account row through the ORM under test. */
export interface Books {
  readonly locks: LockService;
  readonly database: object;
  readonly key: string;
  /** Adds `amount` to the balance through `manager`, and returns the ORM's own result. */
  add(manager: never, amount: number): PromiseLike<unknown>;
  inOwnTransaction<T>(work: (manager: never) => PromiseLike<T>): Promise<T>;
  balance(): Promise<number>;
  readonly admin: { query(sql: string): Promise<unknown[]> };
}

const UNFINISHED = 'IDEMPOTENCY_UNFINISHED';
const DAY_MS = 86_400_000;

const warnings = collectWarnings();

const LEASE_MS = 60_000;
/** A rerun waits half a lease for its method to reach the work of earlier runs. This clock ends that wait at once. */
const IMPATIENT: Partial<IdempotencyServiceOptions> = {
  defaults: { leaseMs: LEASE_MS },
  clock: {
    monotonicMs: () => systemClock.monotonicMs(),
    wallMs: () => systemClock.wallMs(),
    schedule: (ms, ...rest) => systemClock.schedule(ms === LEASE_MS / 2 ? 0 : ms, ...rest),
  },
};

/**
 * Defines the tests of `attempt.transaction()` that every ORM must pass. The idempotency records are kept in memory,
 * not in the ORM's database.
 */
export function attemptTransactionRules(open: () => Promise<Books>): void {
  async function setUp(options: Partial<IdempotencyServiceOptions> = {}) {
    const books = await open();
    const { locks, key } = books;
    const connection = connectionTo(memoryIdempotencyStore());
    const calls = new IdempotencyService({ store: connection.store, locks, namespace: 'shop', ...options });
    const provider = new Provider();
    const call = { key, operation: expect.getState().currentTestName };
    const classes = { Declined: { type: Declined }, RateLimited: { type: RateLimited } };
    const run = <T>(work: (attempt: Attempt) => Promise<T>, retentionMs = 1) =>
      calls.runOnce<T>(call, { classes, retentionMs, around: (inner) => locks.withLock(key, inner) }, work);
    const charge = ({ step }: Attempt, card = 'visa') => step('charge', { card }, provider.charge, WITH_KEYS);
    const book = ({ transaction }: Attempt, amount = 100, name = 'book') =>
      transaction(name, (manager: never) => books.add(manager, amount));
    const markers = async () => (await books.admin.query('SELECT id FROM idempotency_record')).length;
    const markersAfterPurge = () => calls.purge(locks).then(markers);
    const expectNoMarkers = () => eventually(async () => expect(await markersAfterPurge()).toBe(0));
    /**
     * Counts the markers whose retention has begun, taken as those that expire within ten years. The column is
     * `expires_at` or `expires_at_us`, depending on the database.
     */
    const expiringMarkers = async () => {
      const rows = (await books.admin.query('SELECT * FROM idempotency_record')) as Record<string, never>[];
      const times = rows.map(({ expires_at: at, expires_at_us: us }) => Number(at ?? Number(us) / 1_000));
      return times.filter((atMs) => atMs < Date.now() + 3_650 * DAY_MS).length;
    };
    await books.admin.query('DELETE FROM idempotency_record');
    warnings.length = 0;
    return {
      ...books,
      ...connection,
      calls,
      call,
      provider,
      run,
      charge,
      book,
      markers,
      expiringMarkers,
      markersAfterPurge,
      expectNoMarkers,
    };
  }

  it('does not charge after it has released the stock, if the store misses the end of that call', async () => {
    const { run, charge, book, balance, provider, puts } = await setUp();
    provider.faults.push('rate-limit');
    const pay = async (attempt: Attempt) => {
      await book(attempt, 1, 'reserve');
      await charge(attempt).catch(async (error: unknown) => {
        await book(attempt, -1, 'release');
        puts.push(dropRequest);
        throw error;
      });
    };
    expect([await told(run(pay)), await told(run(pay))]).toEqual([UNFINISHED, UNFINISHED]);
    expect([provider.charges, await balance()]).toEqual([[], 0]);
  });

  it('commits once, and keeps its marker for as long as the call is unfinished', async () => {
    const { run, charge, book, balance, expiringMarkers, markersAfterPurge, expectNoMarkers } = await setUp();
    const hiccup = failing(2);
    const pay = async (attempt: Attempt) => {
      await charge(attempt);
      await Promise.all([book(attempt), book(attempt, 1, 'fee')]);
      await attempt.step('mail', {}, hiccup, WITH_KEYS);
    };
    expect([await told(run(pay)), await told(run(pay))]).toEqual([UNFINISHED, UNFINISHED]);
    expect([await expiringMarkers(), await markersAfterPurge()]).toEqual([0, 2]);
    expect([await told(run(pay)), await balance(), warnings.includes('WRITE_BEFORE_STEP')]).toEqual([
      'ok',
      101,
      false,
    ]);
    await expectNoMarkers();
  });

  /**
   * Completes a call while the store loses the writes that record its completion, so that the store shows only its
   * step. Then waits until the retention of the call's marker has begun.
   */
  async function forgottenEnding(retentionMs: number) {
    const context = await setUp();
    const { run, charge, book, state, expiringMarkers } = context;
    const pay = (attempt: Attempt) => charge(attempt).then(() => book(attempt));
    state.losesEndings = true;
    await run(pay, retentionMs);
    await eventually(async () => expect(await expiringMarkers()).toBe(1));
    state.losesEndings = false;
    return { ...context, pay };
  }

  it('commits once, even if the store forgets that the call has ended', async () => {
    const { run, pay, balance, calls, markersAfterPurge } = await forgottenEnding(DAY_MS);
    expect([(await calls.unfinished()).length, await markersAfterPurge()]).toEqual([1, 1]);
    expect([await told(run(pay)), await balance()]).toEqual(['ok', 100]);
  });

  it('keeps its marker again when a retry finds that call unfinished', async () => {
    const { run, pay, balance, expiringMarkers, expectNoMarkers } = await forgottenEnding(1);
    expect([await told(run(async () => failing()())), await expiringMarkers()]).toEqual([UNFINISHED, 0]);
    expect([await told(run(pay)), await balance()]).toEqual(['ok', 100]);
    await expectNoMarkers();
  });

  it('keeps its marker again when a sweep finds that call unfinished', async () => {
    const { calls, expiringMarkers, markersAfterPurge } = await forgottenEnding(1);
    await calls.sweeps.visitAll();
    expect([await expiringMarkers(), await markersAfterPurge()]).toEqual([0, 1]);
  });

  it('has its marker purged periodically, although the store needs no purge', async () => {
    const { run, book, calls, locks, markers } = await setUp();
    calls.purgeEvery(20, locks);
    await run(book);
    await eventually(async () => expect(await markers()).toBe(0));
    calls.purgeEvery(DAY_MS, locks);
  });

  it('replays its result', async () => {
    const { run, database } = await setUp();
    const [hiccup, work] = [failing(), jest.fn(() => ({ at: new Date(1), total: 2n }))];
    const pay = ({ transaction }: Attempt) =>
      transaction('book', work, { database }).then((value) => (hiccup(), value));
    expect([await told(run(pay)), await run(pay), work.mock.calls.length]).toEqual([
      UNFINISHED,
      { at: new Date(1), total: 2n },
      1,
    ]);
  });

  it('runs again after a rollback, which alone does not make the call unfinished', async () => {
    const { run, add, balance, calls } = await setUp();
    const deadlock = failing();
    const pay = ({ transaction }: Attempt) =>
      transaction('book', (manager: never) => add(manager, 100).then(deadlock));
    expect([await told(run(pay)), await balance(), await calls.unfinished()]).toEqual([
      'connection terminated',
      0,
      [],
    ]);
    expect([await told(run(pay)), await balance()]).toEqual(['ok', 100]);
  });

  it('belongs to one call, so a later one with the same key commits again', async () => {
    const { run, book, balance, calls, call } = await setUp();
    const pay = (attempt: Attempt) => book(attempt).then(() => 'booked');
    await run(pay);
    await calls.forget(call);
    await run(pay);
    expect(await balance()).toBe(200);
  });

  it('makes a rerun resumed, even if the store has missed the result of the step before it', async () => {
    const { run, charge, book, balance, puts, provider } = await setUp();
    const hiccup = failing();
    const pay = async (attempt: Attempt) => {
      if ((await balance()) > 0 && !attempt.resumed) return;
      await charge(attempt);
      await book(attempt).then(hiccup);
    };
    puts.push(deliver, dropRequest, dropRequest);
    expect([await told(run(pay)), await told(run(pay))]).toEqual([UNFINISHED, 'ok']);
    expect([await balance(), provider.charges.length]).toEqual([100, 1]);
  });

  it('does not keep a declined call unfinished', async () => {
    const { run, charge, book, balance, calls, expectNoMarkers } = await setUp();
    const pay = (card: string) => async (attempt: Attempt) => {
      await book(attempt, 10, 'reserve');
      await charge(attempt, card).catch(async () => {
        await book(attempt, -10, 'release');
        throw new Error('payment required');
      });
    };
    expect([await told(run(pay('bad'))), await balance(), await calls.unfinished()]).toEqual([
      'payment required',
      0,
      [],
    ]);
    expect([await told(run(pay('visa'))), await balance()]).toEqual(['ok', 10]);
    await expectNoMarkers();
  });

  it.each([[false], [true]])(
    'is neither repeated nor joined by the card if a rerun throws the refusal that it followed (a done step: %p)',
    async (hasFee) => {
      const { run, charge, book, balance, provider } = await setUp(IMPATIENT);
      const hiccup = failing();
      const pay = async (attempt: Attempt) => {
        if (hasFee) await attempt.step('fee', {}, () => 'paid', WITH_KEYS);
        await charge(attempt).catch(async (error: RateLimited) => {
          if (!error.stack?.includes('provider')) throw error; // A rerun gets a copy, without the stack.
          await book(attempt, -100, 'pay from balance');
          await attempt.transaction('receipt', hiccup);
        });
      };
      provider.faults.push('rate-limit');
      for (let retry = 0; retry < 3; retry += 1) expect(await told(run(pay))).toBe(UNFINISHED);
      expect([await balance(), provider.charges]).toEqual([-100, []]);
    },
  );

  it('never sends a refused step again once a transaction has followed the refusal', async () => {
    const { run, charge, book, balance, provider, calls, call } = await setUp();
    provider.faults.push('rate-limit');
    const hiccup = failing();
    const pay = async (attempt: Attempt) => {
      const [first, fee] = [charge(attempt), attempt.step('fee', {}, provider.charge, WITH_KEYS)];
      await Promise.allSettled([first, fee]);
      await book(attempt).then(hiccup);
      await first;
    };
    for (let retry = 0; retry < 3; retry += 1) expect(await told(run(pay))).toBe(UNFINISHED);
    expect(await calls.unfinished()).toMatchObject([{ reason: 'refusal-final', step: 'charge' }]);
    expect(await calls.resolveStep(call, 'charge', 'no-effect')).toBe('refused');
    expect([await told(run(pay)), await balance(), provider.charges.length]).toEqual([UNFINISHED, 100, 1]);
  });

  it('does not run while a step is unknown', async () => {
    const { run, charge, book, balance, provider } = await setUp();
    provider.faults.push('timeout');
    expect([
      await told(run((attempt) => charge(attempt).catch(() => book(attempt)))),
      await balance(),
    ]).toEqual([UNFINISHED, 0]);
  });

  it('commits nothing once its lock has a newer owner', async () => {
    const { run, charge, book, balance, locks, key } = await setUp();
    const pay = async (attempt: Attempt) => {
      await charge(attempt);
      const [{ hold, qualifiedKey, ownerId }] = locks.runtime.leases as [
        LockService['runtime']['leases'][number],
      ];
      await hold.lockStore.release({ key: qualifiedKey, ownerId, keepForMs: 0 }, 5_000);
      const successor = new LockService({ stores: { default: hold.lockStore } });
      await successor.withLock(key, (lease) => locks.fences.raise(lease, []));
      await book(attempt);
    };
    expect([await told(run(pay)), await balance()]).toEqual(['FENCED_OUT', 0]);
  });

  it('cannot contain a step, and neither can a transaction of the application', async () => {
    const { run, charge, provider, inOwnTransaction } = await setUp();
    await expect(run((attempt) => attempt.transaction('book', () => charge(attempt)))).rejects.toThrow(
      'inside a transaction',
    );
    await expect(run((attempt) => inOwnTransaction(() => charge(attempt)))).rejects.toThrow(
      'inside a transaction',
    );
    expect(provider.keys).toEqual([]);
  });

  it.each(['charge', 'book'] as const)(
    'is advised for a plain write after the last operation, %s',
    async (last) => {
      const { run, add, inOwnTransaction, ...operations } = await setUp();
      await run(async (attempt) => {
        await operations[last](attempt);
        expect(warnings).toEqual([]);
        await inOwnTransaction((manager) => add(manager, 1));
      });
      expect(warnings).toEqual(['WRITE_BEFORE_STEP']);
    },
  );

  it('is advised for a plain write that a step follows', async () => {
    const { run, charge, add, inOwnTransaction } = await setUp();
    await run((attempt) => inOwnTransaction((manager) => add(manager, 1)).then(() => charge(attempt)));
    expect(warnings).toEqual(['WRITE_BEFORE_STEP']);
  });
}

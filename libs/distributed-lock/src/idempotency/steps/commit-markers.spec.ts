import { ManualClock, outcomeOf, settled } from '../../../test/lock-bench.js';
import { connectionRefused } from '../../../test/scripted-store.js';
import { warningsIn } from '../../../test/spied-warnings.js';
import { mockDatabase } from '../../../test/step-internals.js';
import { LockConfigInvalidError } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import { memoryIdempotencyStore, memoryStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { IdempotencyServiceOptions } from '../service-options.js';
import type { Attempt } from '../options/idempotency-options.js';
import { fingerprintOf } from '../records/record-identity.js';
import { commitMarkerDatabasesOf, type CommitMarkerDatabase } from './commit-markers.js';

const timeOut = (): Promise<never> => Promise.reject(new Error('timeout'));
/** Resolves with the name of the database that runs the transaction. */
const book = ({ transaction }: Attempt, database?: object, name = 'book') =>
  transaction(name, (manager: string) => manager, database && { database });

/** `test/guarantees/idempotency/steps/attempt-transactions.ts` covers the real databases. */
function setUp(options: Partial<IdempotencyServiceOptions> = {}) {
  const clock = new ManualClock();
  const store = memoryIdempotencyStore({ clock });
  const locks = new LockService({ stores: { default: memoryStore({ clock }) }, namespace: 'shop', clock });
  const databases = commitMarkerDatabasesOf(locks.runtime);
  const replica = (changes: Partial<IdempotencyServiceOptions> = {}) =>
    new IdempotencyService({ store, namespace: 'shop', clock, locks, ...options, ...changes });
  /** Its transactions get `name` as their manager, and it is protected by the lock of that name. */
  function add(name: string, changes: Partial<CommitMarkerDatabase> = {}): CommitMarkerDatabase {
    const database: CommitMarkerDatabase = {
      ...mockDatabase(name),
      is: (given) => given === database,
      isProtectedBy: ({ key }) => key === name,
      ...changes,
    };
    databases.add(database);
    return database;
  }
  const warnings = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
  return { clock, store, locks, databases, add, replica, warnings, calls: replica() };
}

afterEach(() => jest.restoreAllMocks());

describe('a transaction beside several databases', () => {
  it('does not run unless a lock or the option names one', async () => {
    const { add, calls, locks } = setUp();
    add('orders');
    add('stock');
    await expect(calls.runOnce('k', {}, book)).rejects.toThrow('could mean several databases');
    expect(await calls.runOnce('k', { around: (work) => locks.withLock('stock', work) }, book)).toBe('stock');
  });

  it('has its marker expire in its own database', async () => {
    const { add, calls } = setUp();
    const expired: [string, number][] = [];
    const [orders, stock] = ['orders', 'stock'].map((name) =>
      add(name, { expire: (ids) => Promise.resolve(void expired.push([name, ids.length])) }),
    );
    await calls.runOnce('k', {}, async (attempt) => {
      await book(attempt, orders, 'order');
      await book(attempt, orders, 'invoice');
      await book(attempt, stock, 'reserve');
    });
    await settled();
    expect(expired).toEqual([
      ['orders', 2],
      ['stock', 1],
    ]);
  });
});

it('a transaction runs on MongoDB if the application has no other database', async () => {
  const { add, calls } = setUp();
  add('mongodb', { isAuxiliary: true });
  expect(await calls.runOnce('k', {}, book)).toBe('mongodb');
});

describe('beside MongoDB', () => {
  const AMBIGUOUS = 'TRANSACTION_DATABASE_AMBIGUOUS';

  it.each<[string[], string]>([
    [[], `[${AMBIGUOUS}]`],
    [['sql'], 'sql'],
    [['sql', 'mongodb'], `[${AMBIGUOUS}]`],
  ])(
    'a first transaction under the locks %j ends with %s, and runs once it names its database',
    async (keys, outcome) => {
      const { add, calls, locks } = setUp();
      const sql = add('sql');
      add('mongodb', { isAuxiliary: true });
      const around = (work: () => Promise<string>) =>
        keys.reduce((inner, key) => () => locks.withLock(key, inner), work)();

      const first = await calls.runOnce('k', { around }, book).catch(({ message }) => message.split(' ')[0]);
      const named = await calls.runOnce('k', { around }, (attempt) => book(attempt, sql));
      expect([first, named]).toEqual([outcome, 'sql']);
    },
  );

  it.each(['step', 'transaction', "caller's step"])(
    'a transaction after a %s only warns, and is booked',
    async (first) => {
      const { add, calls, warnings } = setUp();
      const sql = add('sql');
      add('mongodb', { isAuxiliary: true });

      const booked = await calls.runOnce({ key: 'k', operation: first }, {}, async (attempt) => {
        if (first === 'transaction') await book(attempt, sql, 'reserve');
        else await attempt.step('charge', {}, () => 1, { onUnknown: 'reject' });
        return first === "caller's step" ? calls.runOnce('inner', {}, book) : book(attempt);
      });
      expect([booked, warningsIn(warnings, AMBIGUOUS).length]).toEqual(['sql', 1]);
    },
  );

  it.each([
    ['sql', 'sql'],
    ['mongodb', { code: 'IDEMPOTENCY_UNFINISHED' }],
  ])('its outage stops a rerun only if the call has used it: %s', async (used, outcome) => {
    const { add, calls } = setUp();
    const [sql, mongodb] = [add('sql'), add('mongodb', { isAuxiliary: true })];
    const work = (attempt: Attempt) => book(attempt, used === 'sql' ? sql : mongodb);
    await outcomeOf(calls.runOnce('k', {}, (attempt) => work(attempt).then(timeOut)));
    jest.spyOn(mongodb, 'findAndKeep').mockImplementation(connectionRefused);
    expect([await outcomeOf(calls.runOnce('k', {}, work))]).toMatchObject([outcome]);
  });
});

describe('with a database for each tenant, a transaction', () => {
  const UUID = 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11';

  it.each([
    ['süd', 'süd'],
    ['süd', 'süd'.normalize('NFD')],
    [UUID, UUID.toUpperCase()],
  ])('runs in that of %s, for each spelling that gives the same keys: %s', async (tenant, spelling) => {
    const { add, calls } = setUp({ tenant: () => spelling });
    add('other', { tenant: 'nord' });
    add('own', { tenant });
    expect(await calls.runOnce('k', {}, book)).toBe('own');
  });

  it('runs in that of another tenant if it names it', async () => {
    const { add, calls } = setUp({ tenant: () => 'süd' });
    const other = add('other', { tenant: 'nord' });
    add('own', { tenant: 'süd' });
    expect(await calls.runOnce('k', {}, (attempt) => book(attempt, other))).toBe('other');
  });
});

describe('a marker', () => {
  const encryption = { encrypt: (text: string) => btoa(text), decrypt: (text: string) => atob(text) };

  it('that another transaction has locked leaves the call unfinished', async () => {
    const { add, calls } = setUp();
    add('orders', { claimWithin: () => Promise.resolve({ kind: 'running', retryAfterMs: 0 }) });
    await expect(calls.runOnce('k', {}, book)).rejects.toMatchObject({
      code: 'IDEMPOTENCY_UNFINISHED',
      message: expect.stringContaining('another one has locked its marker') as string,
    });
  });

  it('has its result encrypted, and a rerun gets that result', async () => {
    const { add, calls } = setUp({ encryption });
    const [inner, stored] = [mockDatabase('secret'), [] as unknown[]];
    add('orders', {
      ...inner,
      claimWithin: (claim, isolation, work) =>
        inner.claimWithin(claim, isolation, async (...args) => {
          const ending = await work(...args);
          stored.push(ending);
          return ending;
        }),
    });
    await outcomeOf(calls.runOnce('k', {}, (attempt) => book(attempt).then(timeOut)));
    expect(await calls.runOnce('k', {}, book)).toBe('secret');
    expect(stored).toMatchObject([{ result: { body: btoa('"secret"') } }]);
  });

  it('with an encrypted result is left to a replica with encryption, as during a rollout', async () => {
    const { add, calls, replica, store } = setUp();
    add('orders');
    const encrypting = replica({ encryption });
    const pay = async (attempt: Attempt, afterCharge: () => unknown, afterBooking: () => unknown) => {
      await attempt.step('charge', {}, () => 'ch1', { onUnknown: 'reject' }).then(afterCharge);
      return book(attempt).finally(afterBooking);
    };
    const goOn = () => undefined;
    await outcomeOf(calls.runOnce('k', {}, (attempt) => pay(attempt, timeOut, goOn)));
    const loseWrite = () => (jest.spyOn(store.journal!, 'put').mockImplementationOnce(timeOut), timeOut());
    await outcomeOf(encrypting.runOnce('k', {}, (attempt) => pay(attempt, goOn, loseWrite)));
    await expect(calls.runOnce('k', {}, (attempt) => pay(attempt, goOn, goOn))).rejects.toMatchObject({
      code: 'IDEMPOTENCY_UNFINISHED',
      cause: { message: expect.stringContaining('no encryption is configured here') as string },
    });
    expect(await encrypting.runOnce('k', {}, (attempt) => pay(attempt, goOn, goOn))).toBe('orders');
  });
});

it.each([
  ['is missing', new LockConfigInvalidError('The table is missing'), 1],
  ['cannot be reached', new Error('ECONNREFUSED'), 0],
])('a table of markers that %s does not fail the boot', async (_, error, count) => {
  const { add, databases, warnings } = setUp();
  add('orders', { check: () => Promise.reject(error) });
  await databases.warnOfUnusable();
  expect(warningsIn(warnings, 'MARKER_TABLE_UNUSABLE')).toEqual(
    Array(count).fill(expect.stringContaining('The table is missing.')),
  );
});

describe("data with $: 'undefined' beside other properties", () => {
  const data = { $: 'undefined', amount: 100 };
  const REJECT = { onUnknown: 'reject' } as const;

  it('is rejected in a first step, which is not sent', async () => {
    const charge = jest.fn();
    const call = setUp().calls.runOnce('k', {}, ({ step }) => step('charge', data, charge, REJECT));
    await expect(call).rejects.toThrow('FINGERPRINT_INCOMPLETE');
    expect(charge).not.toHaveBeenCalled();
  });

  it('only warns after a step, in the next step and in a nested call, so that the charge is booked', async () => {
    const { calls, warnings } = setUp();
    const result = await calls.runOnce('k', {}, async ({ step }) => {
      const charge = await step('charge', {}, () => data, REJECT);
      await step('receipt', charge, () => 1, REJECT);
      return calls.runOnce('book', { fingerprint: fingerprintOf(charge) }, () => 'booked');
    });
    expect([result, warningsIn(warnings, 'FINGERPRINT_INCOMPLETE').length]).toEqual(['booked', 1]);
  });
});

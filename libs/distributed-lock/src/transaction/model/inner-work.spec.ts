// test/guarantees/transactions/rules has these rules on real databases.
import { lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { warningsIn } from '../../../test/spied-warnings.js';
import { type Lease, nextSequenceNumber } from '../../core/index.js';
import type { Backend, Breach } from './backend.js';
import { InnerWork } from './inner-work.js';
import { OpenCall } from './open-call.js';
import { resumeRulesOf } from './resume.js';
import { type Rules, TRANSACTION_RULES } from './rules.js';
import { Transaction } from './transaction.js';

const KEY = 'invoice:1';
const { adapter, mongodb, typeorm } = TRANSACTION_RULES;
const overlapping = { overlapWith: () => 'invoice', notePassed: () => undefined };

/** A database with one open transaction, which is presumed for each call. */
function database(rules: Rules) {
  const bench = lockBench({ defaults: { waitMs: 0 } });
  const transaction = new Transaction();
  const calls: OpenCall[] = [];
  const reported: Breach[] = [];
  const backend: Backend<Transaction> = {
    rules,
    advice: { retained: 'pass it.', bypass: 'Use that transaction.' },
    has: (one) => one instanceof Transaction,
    find: (hint) => (hint instanceof Transaction ? hint : undefined),
    presumed: () => transaction,
    enclosing: () => [transaction],
    enforce: (_, error) => {
      throw error();
    },
    report: (breach) => void reported.push(breach),
  };
  bench.locks.runtime.transactions.add({ resumeRules: resumeRulesOf(backend) });
  const write = () => bench.locks.withLock(KEY, (lease) => (transaction.retain(lease, 0), lease));
  /** Runs `work` in a call that has resumed the lock from the transaction. */
  async function resumed<T>(work: (lease: Lease) => T, passed?: Transaction) {
    await write();
    return bench.locks.withLock(KEY, { transaction: passed }, work);
  }
  const inner = new InnerWork(backend, { openCalls: () => calls });
  return { ...bench, transaction, calls, reported, inner, write, resumed };
}

describe('a lock that a transaction retains', () => {
  it('is resumed by a call that is presumed to belong to it', async () => {
    const { write } = database(typeorm);
    expect((await write()).token).toBe((await write()).token);
  });

  it('is not resumed on a database whose rules forbid that', async () => {
    const { write } = database(mongodb);
    await write();
    await expect(write()).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
  });

  it('is not blamed for the timeout of a call that could resume it, and waits for another call', async () => {
    const { locks, resumed } = database(typeorm);
    const [started, ended] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    const running = resumed(() => (started.resolve(), ended.promise));
    await started.promise;
    const error = await outcomeOf(locks.withLock(KEY, () => undefined));
    ended.resolve();
    await running;
    expect(error).toMatchObject({ code: 'LOCK_TIMEOUT', message: expect.not.stringContaining('pass it.') });
  });
});

describe('a second transaction under a resumed lock', () => {
  it('begins when the transaction that retains the lock has ended', async () => {
    const { transaction, inner, resumed } = database(adapter);
    const call = resumed((lease) => inner.beforeBegin(lease).then(() => transaction.state));
    await settled();
    transaction.finish('committed');
    expect(await call).toBe('committed');
  });

  it('is rejected if that does not end in time', async () => {
    const { clock, inner, resumed } = database(adapter);
    const call = outcomeOf(resumed((lease) => inner.beforeBegin(lease)));
    await settled();
    await clock.advance(10_000);
    expect(await call).toMatchObject({ name: 'OutsideTransactionError' });
  });

  it('does not wait if its call has returned', async () => {
    const { clock, inner, resumed } = database(adapter);
    const begun = outcomeOf(inner.beforeBegin(await resumed((lease) => lease)));
    await clock.advance(10_000);
    expect(await begun).toBeUndefined();
  });
});

describe('a statement that bypasses the transaction which retains its lock', () => {
  it('is rejected at once by an adapter', async () => {
    const { inner, resumed } = database(adapter);
    const call = resumed((lease) => void inner.checkBypass(lease, new Transaction()));
    await expect(call).rejects.toThrow('cannot see its uncommitted writes');
  });

  it('is rejected while nothing proves that its call belongs to that transaction', async () => {
    const { inner, resumed } = database(typeorm);
    const elsewhere = { ...overlapping, overlapWith: () => undefined };
    const call = resumed((lease) => inner.checkBypass(lease, undefined, elsewhere));
    await expect(call).rejects.toThrow('whose lock its call has resumed');
  });

  it('may use another table if its call was passed that transaction', async () => {
    const { transaction, inner, resumed } = database(typeorm);
    const elsewhere = { ...overlapping, overlapWith: () => undefined };
    const call = resumed((lease) => inner.checkBypass(lease, undefined, elsewhere), transaction);
    await expect(call).resolves.toBeUndefined();
  });

  it('may use another table once its call has used that transaction', async () => {
    const { transaction, inner, resumed } = database(typeorm);
    const elsewhere = { ...overlapping, overlapWith: () => undefined };
    const call = resumed(async (lease) => {
      await inner.checkBypass(lease, transaction, elsewhere);
      await inner.checkBypass(lease, undefined, elsewhere);
    });
    await expect(call).resolves.toBeUndefined();
  });

  it('is rejected if it uses the same table, and that transaction does not end in time', async () => {
    const { clock, transaction, inner, resumed } = database(typeorm);
    const call = outcomeOf(resumed((lease) => inner.checkBypass(lease, undefined, overlapping), transaction));
    await settled();
    await clock.advance(10_000);
    expect(await call).toMatchObject({ name: 'OutsideTransactionError' });
  });

  it('is not held up if its call has returned', async () => {
    const { inner, resumed } = database(typeorm);
    const lease = await resumed((one) => one);
    expect(await inner.checkBypass(lease, undefined, overlapping)).toBeUndefined();
  });
});

describe('a write of a transactional call in an older transaction', () => {
  function inOlderTransaction() {
    const { transaction, calls, inner } = database(typeorm);
    calls.push(new OpenCall('payment:1', {}));
    transaction.recordSince = nextSequenceNumber();
    return (mayRepeat: boolean) => inner.noteStatement(transaction, 'write', mayRepeat);
  }

  it('is rejected', () => {
    expect(() => inOlderTransaction()(false)).toThrow('in a transaction that began before the call');
  });

  it('only warns if it may be repeated', () => {
    const warn = jest.spyOn(process, 'emitWarning').mockReturnValue();
    inOlderTransaction()(true);
    expect(warningsIn(warn, 'WRITE_IN_OLDER_TRANSACTION')).toHaveLength(1);
  });
});

it('reports a statement with an unknown effect whose snapshot is older than its lock', async () => {
  const { inner, reported, write } = database(adapter);
  const breach = { lease: await write(), problem: 'has an old snapshot', fix: 'Lock first.' };
  inner.judgeOldReads('unknown', breach);
  expect(reported).toEqual([breach]);
});

describe('the COMMIT of a write', () => {
  it('is rejected if its lock was lost', async () => {
    const { inner, write } = database(adapter);
    const lease = await write();
    lease.hold.lose('taken-over');
    expect(() => inner.checkRetained(lease, 'write')).toThrow(
      expect.objectContaining({ code: 'LEASE_LOST' }),
    );
  });

  it('is reported if the application has released its lock', async () => {
    const { locks, inner, reported } = database(adapter);
    const lease = await locks.acquire(KEY);
    await lease.release();
    inner.checkRetained(lease, 'write');
    expect(reported).toHaveLength(1);
  });
});

import { lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { noResponse } from '../../../test/scripted-store.js';
import { nextSequenceNumber } from '../../core/index.js';
import type { TransactionOutcome } from './transaction-end.js';
import { SessionEndedError } from './errors.js';
import { OpenCall } from './open-call.js';
import type { SavepointCommand, Statement } from './statement.js';
import { Transaction } from './transaction.js';

let transaction: Transaction;

beforeEach(() => (transaction = new Transaction()).confirmBegin());

function statement(action: SavepointCommand['action'], name: string): Statement {
  return { savepoints: [{ action, name }], mayRollBackPartly: false };
}

function send(action: SavepointCommand['action'], name: string): void {
  transaction.end.afterStatement(statement(action, name));
}

/** An idempotent call that has written in the transaction. */
function writingCall(): OpenCall {
  const call = new OpenCall('payment:1', {});
  call.join(transaction, true);
  return call;
}

/** Ends the call, and commits. Resolves with what the call's record is told. */
async function commitAfter(call: OpenCall): Promise<TransactionOutcome[]> {
  const outcomes: TransactionOutcome[] = [];
  call.outerTransaction?.defer({
    beforeCommit: () => undefined,
    settle: async (outcome) => void outcomes.push(outcome),
  });
  transaction.finish('committed');
  await transaction.end.settling;
  return outcomes;
}

describe('an idempotent call in a transaction that commits', () => {
  it('is rolled back if a savepoint has undone its write while it ran', async () => {
    send('set', 'before');
    const call = writingCall();
    send('rollback', 'before');
    expect(await commitAfter(call)).toEqual(['rolled-back']);
  });

  it('has an unknown outcome if it has written again after that', async () => {
    send('set', 'before');
    const call = writingCall();
    send('rollback', 'before');
    call.join(transaction, true);
    expect(await commitAfter(call)).toEqual(['unknown']);
  });

  it('has an unknown outcome if a failed text of several statements may have rolled it back', async () => {
    const call = writingCall();
    transaction.statementFailed({ savepoints: [], mayRollBackPartly: true }, new Error('syntax error'));
    expect(await commitAfter(call)).toEqual(['unknown']);
  });

  it('is undone by the outer of two savepoints with one name, once the inner one is released', async () => {
    send('set', 'nested');
    const call = writingCall();
    send('set', 'nested');
    send('release', 'nested');
    send('rollback', 'nested');
    expect(await commitAfter(call)).toEqual(['rolled-back']);
  });

  it.each(['release', 'rollback'] as const)(
    'is still undone by a known savepoint after a %s of one that was not seen',
    async (action) => {
      send('set', 'known');
      send(action, 'unseen');
      const call = writingCall();
      send('rollback', 'known');
      expect(await commitAfter(call)).toEqual(['rolled-back']);
    },
  );
});

describe('a response to BEGIN', () => {
  it('opens the transaction', () => {
    const begun = new Transaction();
    begun.confirmBegin();
    expect(begun.state).toBe('open');
  });

  it('does not move the beginning of a transaction that is already open', () => {
    const later = nextSequenceNumber();
    transaction.confirmBegin();
    expect(transaction.confirmedAt).toBeLessThan(later);
  });

  it('does not reopen a transaction whose ROLLBACK has been sent', () => {
    transaction = new Transaction();
    transaction.requestEnd('rollback');
    transaction.confirmBegin();
    expect([transaction.hasBegun, transaction.state]).toEqual([true, 'rolling-back']);
  });
});

it('a snapshot is older than only those locks that were taken after the first read', async () => {
  const { locks } = lockBench();
  const take = (key: string) =>
    locks.withLock(key, (lease) => (transaction.retain(lease, nextSequenceNumber()), lease));
  const earlier = await take('invoice:1');
  transaction.noteRead();
  const leases = [earlier, await take('invoice:2')];
  const areNewer = leases.map((lease) => transaction.hasSnapshotBefore(lease, async () => true));
  expect(await Promise.all(areNewer)).toEqual([false, true]);
});

describe('a failed savepoint statement', () => {
  it('fails the transaction if the driver has stopped waiting, because it may still run', () => {
    const error = new Error('Query read timeout');
    transaction.statementFailed(statement('rollback', 'a'), error);
    expect(transaction).toMatchObject({ failure: { error }, hasSavepointInDoubt: true });
  });

  it('does not fail it if the server has rejected the statement', () => {
    transaction.statementFailed(statement('rollback', 'a'), new Error('SAVEPOINT a does not exist'));
    expect(transaction).toMatchObject({ failure: undefined, hasSavepointInDoubt: false });
  });
});

describe('after the session of a transaction has ended', () => {
  beforeEach(() => void jest.useFakeTimers({ doNotFake: ['setImmediate', 'nextTick', 'queueMicrotask'] }));
  afterEach(() => void jest.useRealTimers());

  function endSession(): void {
    transaction.sessionEnded(new SessionEndedError({ cause: new Error('terminating connection') }));
    jest.advanceTimersByTime(250);
  }

  it('a locked call that hangs in it loses its lock, even if nobody awaits the transaction', async () => {
    const { locks, store, events } = lockBench();
    void outcomeOf(locks.withLock('invoice:1', (lease) => (transaction.retain(lease, 0), noResponse())));
    await settled();
    endSession();
    await settled();
    expect(events.at(-1)).toMatchObject({ type: 'lease-lost', reason: 'session-ended' });
    expect(await store.taken('invoice:1')).toBe(false);
  });

  it('a lock whose call has returned is released, and does not count as lost', async () => {
    const { locks, events } = lockBench();
    await locks.withLock('invoice:1', (lease) => transaction.retain(lease, 0));
    endSession();
    await settled();
    expect(events.map(({ type }) => type)).not.toContain('lease-lost');
    expect(await transaction.unlessSessionEnds(Promise.resolve('done'))).toBe('done');
  });

  it('a later caller gets the result of work that has ended, and does not wait for other work', async () => {
    endSession();
    expect(await transaction.unlessSessionEnds(Promise.resolve('done'))).toBe('done');
    await expect(transaction.unlessSessionEnds(noResponse())).rejects.toMatchObject({
      name: 'SessionEndedError',
      outcome: 'unknown',
    });
  });
});

describe('the end of a transaction', () => {
  const LOST = new SessionEndedError({ cause: new Error('terminating connection') });

  it('is unknown if its session ends after COMMIT was sent', () => {
    transaction.requestEnd('commit');
    transaction.sessionEnded(LOST);
    transaction.finish();
    expect(transaction).toMatchObject({ state: 'unknown', sessionError: undefined });
  });

  it('stays as it was first reported', () => {
    transaction.finish('committed');
    transaction.finish();
    expect(transaction.state).toBe('committed');
  });

  it('stays at the end of its session, although a ROLLBACK follows', () => {
    transaction.sessionEnded(LOST);
    const later = nextSequenceNumber();
    transaction.finish();
    expect(transaction.end.at).toBeLessThan(later);
  });

  it('proves a rollback if the server has answered COMMIT with ROLLBACK', () => {
    transaction.requestEnd('commit');
    transaction.finish('rolled-back');
    expect(transaction.isCommitRejected).toBe(true);
  });

  it('is no crash if COMMIT fails before it is sent', () => {
    const error = new Error('a listener has failed');
    transaction.commitFailed(error);
    expect(error).not.toHaveProperty('outcome');
  });

  it('is a rollback if the server has rejected COMMIT', () => {
    transaction.requestEnd('commit');
    transaction.commitFailed(new Error('could not serialize access'), '40001');
    transaction.finish();
    expect(transaction.state).toBe('rolled-back');
  });

  it('is a crash if COMMIT gets no response', () => {
    const error = new Error('Connection terminated');
    transaction.requestEnd('commit');
    transaction.commitFailed(error);
    expect(error).toMatchObject({ outcome: 'unknown' });
  });
});

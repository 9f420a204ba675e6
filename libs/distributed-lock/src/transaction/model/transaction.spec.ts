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

  it('a later caller gets the result of work that has ended, and does not wait for other work', async () => {
    endSession();
    expect(await transaction.unlessSessionEnds(Promise.resolve('done'))).toBe('done');
    await expect(transaction.unlessSessionEnds(noResponse())).rejects.toMatchObject({
      name: 'SessionEndedError',
      outcome: 'unknown',
    });
  });
});

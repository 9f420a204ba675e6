import { EventEmitter } from 'node:events';

import { lockBench, settled, type LockBench } from '../../../test/lock-bench.js';
import { SessionWatch } from './session-watch.js';
import { Transaction } from '../model/transaction.js';

const RESET = Object.assign(new Error('read ECONNRESET'), { code: 'ECONNRESET' });

let bench: LockBench;
let sessions: SessionWatch;
let transaction: Transaction;

beforeEach(async () => {
  bench = lockBench();
  sessions = new SessionWatch(bench.locks.events);
  transaction = new Transaction();
  transaction.heldLeases.add(await bench.locks.acquire('invoice:1'));
});
afterEach(() => void jest.useRealTimers());

describe('a session whose connection cannot be watched', () => {
  const terminations = () => bench.events.filter(({ type }) => type === 'session-terminated');

  function idleFor(idleMs: number): void {
    jest.useFakeTimers();
    transaction.noteActivity(5_000);
    jest.advanceTimersByTime(idleMs);
  }

  it('is reported once if we end it at the idle limit', () => {
    idleFor(0);
    sessions.ended(transaction);
    sessions.ended(transaction);
    expect(transaction.sessionError).toMatchObject({ idleLimitMs: 5_000, code: undefined });
    expect(transaction.sessionError).not.toHaveProperty('cause');
    expect(terminations()).toMatchObject([{ key: 'invoice:1', idleLimitMs: 5_000 }]);
  });

  it.each([
    [5_000, 5_000, 1],
    [1_000, undefined, 0],
  ])('that breaks after a pause of %i ms names the idle limit %s', (idleMs, idleLimitMs, events) => {
    idleFor(idleMs);
    sessions.ended(transaction, RESET);
    expect(transaction.sessionError).toMatchObject({ idleLimitMs, code: 'ECONNRESET', cause: RESET });
    expect(terminations()).toHaveLength(events);
  });
});

describe('a watched connection', () => {
  it('keeps no listener of a transaction that had ended before, because it is back in the pool', () => {
    const connection = new EventEmitter();
    transaction.finish('committed');
    sessions.watch(transaction, connection);
    expect(connection.eventNames()).toEqual([]);
  });

  it('of pg lets cursors close before and after it has ended, and runs no other listener', async () => {
    const protocol = new EventEmitter();
    const woken: string[] = [];
    protocol.on('readyForQuery', () => woken.push('client'));
    sessions.watch(transaction, Object.assign(new EventEmitter(), { processID: 7, connection: protocol }));

    protocol.once('readyForQuery', () => woken.push('earlier cursor'));
    protocol.emit('end');
    protocol.once('readyForQuery', () => woken.push('later cursor'));
    protocol.once('dataRow', () => woken.push('reader'));
    await settled();
    expect(woken).toEqual(['earlier cursor', 'later cursor']);
  });
});

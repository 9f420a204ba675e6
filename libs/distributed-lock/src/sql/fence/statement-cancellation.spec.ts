import { gate, outcomeOf, settled } from '../../../test/lock-bench.js';
import type { OwnSession } from '../connections/connection.js';
import type { OwnConnections } from '../connections/own-connections.js';
import { isClosed, type ServerConnection } from '../connections/server-connection.js';
import { SlowStatements } from './slow-statements.js';
import { StatementCancellation } from './statement-cancellation.js';

const INTERVAL_MS = 200;
const LOSS = new Error('The lock is lost.');
const interrupted = () =>
  Object.assign(new Error('Query execution was interrupted'), { code: 'ER_QUERY_INTERRUPTED' });

/** A write under a lost lock on MySQL, which runs until the test or a KILL ends it. */
function slowWrite({
  shown = "UPDATE bill SET paid = 1 WHERE id = 'a'",
  reason = LOSS,
}: { shown?: string; reason?: Error | null } = {}) {
  const response = gate<unknown>();
  const received: string[] = [];
  const server = {
    connecting: Promise.resolve(),
    kill: (): unknown => response.open(Promise.reject(interrupted())),
  };
  const session = {
    async query(sql: string, [, beginning]: unknown[] = []) {
      received.push(sql.split(' ', 1).join());
      return sql === 'KILL QUERY 7' ? server.kill() : shown.includes(String(beginning)) ? [{}] : [];
    },
  } as OwnSession;
  const own = { run: (_ms: number, work: (one: OwnSession) => unknown) => work(session) } as OwnConnections;
  const connection: ServerConnection = { threadId: 7, on: () => undefined, end: () => undefined };
  const result = outcomeOf(
    new StatementCancellation('mysql', own, new SlowStatements(INTERVAL_MS)).watch(response.passed, {
      sql: 'UPDATE bill SET paid = ? WHERE id = ?',
      connection: () => server.connecting.then(() => connection),
      reasonToCancel: () => reason ?? undefined,
      ifIsolated: (cancel) => cancel(),
    }),
  );
  return { response, received, server, connection, result };
}

async function checkOnce(): Promise<void> {
  jest.advanceTimersByTime(INTERVAL_MS);
  await settled();
}

describe('A slow statement', () => {
  beforeEach(() => jest.useFakeTimers({ doNotFake: ['setImmediate', 'nextTick', 'queueMicrotask'] }));
  afterEach(() => jest.useRealTimers());

  it('is cancelled, fails with the reason, and keeps its connection', async () => {
    const { received, connection, result } = slowWrite();
    await checkOnce();

    expect(received).toEqual(['SELECT', 'KILL']);
    expect([await result, isClosed(connection)]).toEqual([LOSS, false]);
  });

  it('goes on without a reason to cancel it', async () => {
    const { response, received, result } = slowWrite({ reason: null });
    await checkOnce();
    response.open('written');

    expect([await result, received]).toEqual(['written', []]);
  });

  it('does not cancel a session that has its id and runs something else', async () => {
    const { response, received, result } = slowWrite({ shown: 'SELECT * FROM report' });
    await checkOnce();
    response.open('written');

    expect([await result, received]).toEqual(['written', ['SELECT']]);
  });

  it('is not cancelled if it ends while its session is looked up', async () => {
    const { response, received, server, result } = slowWrite();
    const connected = gate();
    server.connecting = connected.passed;
    await checkOnce();
    response.open('written');
    await settled();
    connected.open();

    expect([await result, received]).toEqual(['written', []]);
  });

  it('closes its connection if a cancellation may still arrive', async () => {
    const { response, server, connection, result } = slowWrite();
    server.kill = () => Promise.reject(new Error('The server did not respond.'));
    await checkOnce();
    response.open('written');

    expect([await result, isClosed(connection)]).toEqual(['written', true]);
  });

  it('keeps its connection from the next user until its cancellation is confirmed', async () => {
    const { response, server, connection, result } = slowWrite();
    const confirmed = gate();
    server.kill = () => confirmed.passed;
    await checkOnce();
    response.open('written');
    expect(await Promise.race([result, settled().then(() => 'pending')])).toBe('pending');

    confirmed.open();
    expect([await result, isClosed(connection)]).toEqual(['written', false]);
  });

  it('fails with the reason if the cancellation of an earlier statement hits it', async () => {
    const { server, result } = slowWrite();
    server.kill();

    expect(await result).toBe(LOSS);
  });
});

// Plays a schedule on our connections or on a plain `pg.Pool`, and records what the callers and the server have seen.
import { Pool, type PoolConfig } from 'pg';

import {
  OwnConnections,
  sqlDatabase,
} from '../../../../../libs/distributed-lock/test/connection-internals.js';
import type { Schedule } from './schedules.js';
import { ModelServer, WORK } from './server.js';

export const LOGIN_TIMEOUT_MS = 5_000;
/** The calls go on for this long after the last fault. */
const CALM_MS = 9_000;

export interface Call {
  readonly atMs: number;
  /** `ok`, or the error's message. */
  outcome?: string;
  tookMs?: number;
  isSent?: boolean;
  /** How long it had waited beside a healthy, idle connection when it failed, or when its time ran out. */
  besideIdleMs?: number;
  /** How long ago the server had as many abandoned statements as its error names. */
  proofAgeMs?: number;
}

interface Connections {
  run(timeoutMs: number, onSend: () => void, priority: Schedule['priority']): Promise<unknown>;
  close(): Promise<void>;
}

const now = () => performance.now();
const advance = (ms: number) => jest.advanceTimersByTimeAsync(ms);

export function ours(pool: Pool, size: number): Connections {
  const own = new OwnConnections(sqlDatabase(pool), size);
  return {
    run: (timeoutMs, onSend, priority) =>
      own.run(
        timeoutMs,
        (session) => {
          onSend();
          return session.query(WORK);
        },
        priority,
      ),
    close: () => own.close(),
  };
}

/** What a careful application does: it sends nothing late, and drops a connection that has not responded in time. */
export function plain(pool: Pool): Connections {
  const ignore = () => undefined; // The statement rejects too.
  pool.on('error', ignore).on('connect', (client) => client.on('error', ignore));
  return {
    async run(timeoutMs, onSend) {
      const deadlineMs = now() + timeoutMs;
      const client = await pool.connect();
      if (now() > deadlineMs) return client.release();
      onSend();
      const timeout = setTimeout(() => client.connection.stream.destroy(), timeoutMs);
      try {
        await client.query(WORK);
        client.release();
      } catch (error) {
        client.release(true);
        throw error;
      } finally {
        clearTimeout(timeout);
      }
    },
    close: () => pool.end(),
  };
}

export type Run = Awaited<ReturnType<typeof play>>;

export async function play(schedule: Schedule, open: typeof ours) {
  const { poolSize, callEveryMs, timeoutMs, priority, faults, closesEarly } = schedule;
  jest.clearAllTimers();
  const server = new ModelServer(schedule.roundTripMs);
  const settings = { Client: server.Client, max: poolSize, connectionTimeoutMillis: LOGIN_TIMEOUT_MS };
  const connections = open(new Pool(settings as unknown as PoolConfig), poolSize);
  const calls: Call[] = [];
  const call = () => calls.push(observe(server, connections, timeoutMs, priority));

  call();
  await advance(100);
  const load = setInterval(() => server.has('no calls') || call(), callEveryMs);
  await advance(300);
  let calmAtMs = now();
  for (const fault of faults) {
    await advance(fault.afterMs);
    if (fault.kind === 'burst') Array.from({ length: fault.count }, call);
    else server.begin(fault);
    calmAtMs = Math.max(calmAtMs, now() + ('forMs' in fault ? fault.forMs : 1_000));
  }
  await advance(closesEarly ? 200 : calmAtMs - now());
  if (!closesEarly) {
    server.endFaults();
    await advance(CALM_MS);
  }
  clearInterval(load);
  const { logins, mostSessions } = server;
  const capacity = closesEarly || open === plain ? undefined : await measureCapacity(server, connections);

  let isClosed = false;
  void connections.close().then(() => (isClosed = true));
  await advance(LOGIN_TIMEOUT_MS + 500);
  const leftOpen = { isClosed, sockets: server.sockets.size, timers: jest.getTimerCount() - server.timers };
  const { refusedAtMs, ended } = server;
  return { calls, calmAtMs, logins, mostSessions, refusedAtMs, ended, capacity, leftOpen };
}

function observe(
  server: ModelServer,
  connections: Connections,
  timeoutMs: number,
  priority: Schedule['priority'],
): Call {
  const call: Call = { atMs: now() };
  const noteIdle = () => {
    if (!call.isSent) call.besideIdleMs ??= Math.min(server.longestIdleMs, now() - call.atMs);
  };
  const deadline = setTimeout(noteIdle, timeoutMs);
  const end = (outcome: string) => {
    clearTimeout(deadline);
    noteIdle();
    server.noteAbandoned();
    const named = Number(/still runs (\d+)/.exec(outcome)?.[1] ?? 0);
    const proofAgeMs = now() - (server.lastHadAbandonedMs[named] ?? -Infinity);
    Object.assign(call, { outcome, tookMs: now() - call.atMs, proofAgeMs });
  };
  connections
    .run(timeoutMs, () => (call.isSent = true), priority)
    .then(
      () => end('ok'),
      (error: Error) => end(error.message),
    );
  return call;
}

/** How many statements the pool sends at once, and how many in all while none of them ends. A leak lowers these. */
async function measureCapacity(server: ModelServer, connections: Connections) {
  await advance(6_000);
  // The pool cannot know of a half-open connection that it has not used since.
  for (const client of server.sockets) if (client.isHalfOpen) client.disconnect(new Error('read ETIMEDOUT'));
  server.begin({ kind: 'stall', forMs: 60_000 });
  const call = () => observe(server, connections, 1_500, 'normal');
  Array.from({ length: 12 }, call);
  await advance(1_400);
  const atOnce = server.working;
  for (let round = 0; round < 4; round += 1) {
    await advance(2_000);
    call();
  }
  await advance(2_000);
  return { atOnce, inStall: server.working };
}

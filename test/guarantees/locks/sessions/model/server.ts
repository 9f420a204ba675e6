// A model of PostgreSQL and its network, with a client class for the real `pg.Pool`. It runs on fake timers.
import { EventEmitter } from 'node:events';

import type { Fault } from './schedules.js';

/** The only statement that locked tables and stalls hold up. */
export const WORK = 'UPDATE lock_lease';
export const REFUSAL = 'too many clients already';
const LOCK_TIMEOUT_MS = 1_000;
const POLL_MS = 100;

type Callback = (error: Error | null, rows?: object[]) => void;

const now = () => performance.now();
const serverError = (code: string, message: string) =>
  Object.assign(new Error(message), { code, severity: 'FATAL' });

export class ModelServer {
  readonly sessions = new Set<ModelClient>();
  /** The clients whose socket is open on our side. */
  readonly sockets = new Set<ModelClient>();
  readonly refusedAtMs: number[] = [];
  logins = 0;
  /** The sessions that a fault has ended. */
  ended = 0;
  timers = 0;
  /** A session that waits for its lost client does not count. */
  mostSessions = 0;
  /** When the server last ran so many statements of closed connections. */
  readonly lastHadAbandonedMs: number[] = [];
  readonly #faults = new Map<Fault['kind'], { untilMs: number; delayMs: number }>();
  #loginsToLose = 0;
  #room = 0;

  constructor(private readonly usualRoundTripMs: number) {}

  get Client() {
    return ModelClient.bind(undefined, this);
  }

  get roundTripMs(): number {
    return this.usualRoundTripMs + this.delayOf('slow network');
  }

  get reachable(): ModelClient[] {
    return [...this.sessions].filter((session) => !session.isHalfOpen);
  }

  get working(): number {
    return [...this.sessions].filter((session) => session.running === WORK).length;
  }

  /** How long a healthy connection has been unused. */
  get longestIdleMs(): number {
    return Math.max(0, ...this.reachable.map(({ idleSinceMs }) => now() - idleSinceMs));
  }

  begin(fault: Fault): void {
    if ('forMs' in fault) {
      const untilMs = Math.max(now() + fault.forMs, this.#faults.get(fault.kind)?.untilMs ?? 0);
      this.#faults.set(fault.kind, { untilMs, delayMs: fault.delayMs ?? 0 });
    }
    const struck = this.reachable.slice(0, 'count' in fault ? fault.count : Infinity);
    switch (fault.kind) {
      case 'lost logins':
        this.#loginsToLose += fault.count;
        break;
      case 'full server':
        this.#room = this.sessions.size;
        break;
      case 'half-open':
        for (const session of struck) session.isHalfOpen = true;
        break;
      case 'reset':
        this.ended += struck.length;
        for (const session of struck) session.disconnect(new Error('read ECONNRESET'));
        break;
      case 'terminated':
        this.ended += struck.length;
        for (const session of struck) session.terminate();
        break;
      case 'restart':
        for (const session of struck) session.terminate();
        this.sessions.clear();
        this.begin({ kind: 'closed port', forMs: fault.forMs / 2 });
        this.begin({ kind: 'refused logins', forMs: fault.forMs });
    }
  }

  endFaults(): void {
    this.#faults.clear();
    this.#loginsToLose = 0;
  }

  has(kind: Fault['kind']): boolean {
    return now() < (this.#faults.get(kind)?.untilMs ?? 0);
  }

  delayOf(kind: Fault['kind']): number {
    return this.has(kind) ? this.#faults.get(kind)!.delayMs : 0;
  }

  logIn(client: ModelClient): 'accepted' | 'silent' | Error {
    this.logins += 1;
    if (this.has('closed port')) return new Error('connect ECONNREFUSED');
    if (this.has('refused logins') || (this.has('full server') && this.sessions.size >= this.#room)) {
      this.refusedAtMs.push(now());
      return serverError('53300', REFUSAL);
    }
    if (this.has('silent logins')) return 'silent';
    if (this.#loginsToLose > 0) {
      this.#loginsToLose -= 1;
      return 'silent';
    }
    this.sessions.add(client);
    this.mostSessions = Math.max(this.mostSessions, this.reachable.length);
    return 'accepted';
  }

  noteAbandoned(): void {
    const abandoned = [...this.sessions].filter((session) => session.running && !this.sockets.has(session));
    for (let count = 0; count <= abandoned.length; count += 1) this.lastHadAbandonedMs[count] = now();
  }

  after(delayMs: number, run: () => void): void {
    this.timers += 1;
    setTimeout(() => {
      this.timers -= 1;
      run();
    }, delayMs);
  }
}

/** Both ends of one connection. The names with an underscore are those that `pg.Pool` reads. */
class ModelClient extends EventEmitter {
  _queryable = true;
  _ending = false;
  processID: number | undefined;
  readonly connection = {
    stream: {
      destroyed: false,
      once: () => undefined,
      destroy: () => this.disconnect(new Error('Connection terminated')),
    },
  };

  /** No packet passes any more, and neither end knows. */
  isHalfOpen = false;
  /** The statement that the server runs. */
  running: string | undefined;
  idleSinceMs = Infinity;
  #isLoggedIn = false;
  #callback: Callback | undefined;

  constructor(private readonly server: ModelServer) {
    super();
  }

  connect(callback: Callback): void {
    const { server } = this;
    this.#callback = callback;
    server.sockets.add(this);
    const outcome = server.logIn(this);
    const delayMs = server.roundTripMs + server.delayOf('slow logins');
    if (outcome === 'silent') return;
    if (outcome !== 'accepted') return server.after(delayMs, () => this.disconnect(outcome));
    this.processID = server.logins;
    // A refusal comes before the acceptance of a login that began with it.
    server.after(delayMs + 2 * server.roundTripMs, () => {
      this.#isLoggedIn = !this.isHalfOpen;
      this.#respond(null);
    });
  }

  query(sql: string): Promise<unknown> {
    if (!this._queryable) return Promise.reject(new Error('Client is not queryable'));
    this.idleSinceMs = Infinity;
    return new Promise((resolve, reject) => {
      this.#callback = (error, rows) => (error ? reject(error) : resolve({ rows }));
      if (this.isHalfOpen) return;
      this.running = sql;
      const begunAtMs = now();
      this.server.after(1, () => this.#execute(begunAtMs));
    });
  }

  end(callback?: () => void): void {
    this._ending = true;
    this.connection.stream.destroy();
    process.nextTick(() => callback?.());
  }

  /** The server notices a closed socket only when the session's statement has ended. */
  disconnect(error: Error): void {
    if (!this.server.sockets.delete(this)) return;
    this.connection.stream.destroyed = true;
    this._queryable = false;
    this.idleSinceMs = Infinity;
    if (!this.running && !this.isHalfOpen) this.server.sessions.delete(this);
    const callback = this.#callback;
    this.#callback = undefined;
    process.nextTick(() => {
      callback?.(error);
      if (this.#isLoggedIn && !this._ending) this.emit('error', error);
      this.emit('end');
    });
  }

  terminate(): void {
    const error = serverError('57P01', 'terminating connection due to administrator command');
    this.server.noteAbandoned();
    this.server.sessions.delete(this);
    if (!this.#isLoggedIn || !this.#callback) return this.disconnect(error);
    // The statement gets the reason, and the socket closes a moment later.
    this.#respond(error);
    this.server.after(1, () => this.disconnect(new Error('Connection terminated unexpectedly')));
  }

  #execute(begunAtMs: number): void {
    const { server, running } = this;
    if (!server.sessions.has(this)) return;
    const isLocked = running === WORK && server.has('locked table');
    const waits = isLocked && now() < begunAtMs + LOCK_TIMEOUT_MS;
    server.noteAbandoned();
    if (waits || (running === WORK && server.has('stall')))
      return server.after(POLL_MS, () => this.#execute(begunAtMs));

    this.running = undefined;
    if (!this._queryable && !this.isHalfOpen) server.sessions.delete(this);
    const active = [...server.sessions].filter((session) => session.running);
    const rows = running?.includes('pg_stat_activity') ? active.map((one) => ({ id: one.processID })) : [{}];
    const error = isLocked ? serverError('55P03', 'canceling statement due to lock timeout') : null;
    server.after(server.roundTripMs - 1, () => this.#respond(error, rows));
  }

  #respond(...response: Parameters<Callback>): void {
    const callback = this.#callback;
    if (!callback || this.isHalfOpen) return;
    this.#callback = undefined;
    this.idleSinceMs = now();
    callback(...response);
  }
}

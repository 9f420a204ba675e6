// Limits concurrency inside this process: a FIFO semaphore, a limit on commands in flight, and a pacer for bursts. Lock
// acquisition, releases, fences and the commands of idempotent calls use them.

import { systemClock, type Clock, type Timer } from './clock.js';
import { nextIteration } from './platform.js';
import { TransientSet } from './transient-collections.js';
import {
  ResponseTimeoutError,
  Wait,
  withinTime,
  type CommandOptions,
  type WaitEnd,
  type WaitLimit,
} from './wait.js';

/**
 * A FIFO semaphore with `turns` slots. A caller that got a turn must {@link pass} it on exactly once.
 */
export class TurnQueue {
  #taken = 0;
  /** The callers that wait for a turn. The set is created only when the first caller has to wait. */
  #waiting: TransientSet<Pick<Wait, 'wake'>> | undefined;
  /** These callers get their turn before all of `#waiting`. */
  #urgent: TransientSet<Pick<Wait, 'wake'>> | undefined;

  constructor(private readonly turns = 1) {}

  get idle(): boolean {
    return this.#taken === 0;
  }

  get isFull(): boolean {
    return this.#taken >= this.turns;
  }

  /** Takes a slot of the semaphore without waiting. Returns false if none is free. */
  tryTake(): boolean {
    if (this.isFull) return false;
    this.#taken += 1;
    return true;
  }

  /**
   * Waits for a slot of the semaphore. Resolves with `woken` if the caller got one; any other result means a timeout or
   * an abort.
   *
   * @param isUrgent true for a renewal, which must not wait behind the commands of new calls
   */
  take(clock: Clock, limit: WaitLimit, isUrgent = false): Promise<WaitEnd> {
    if (this.tryTake()) return Promise.resolve('woken');
    const waiting = isUrgent ? (this.#urgent ??= new TransientSet()) : (this.#waiting ??= new TransientSet());
    return new Promise((resolve) => {
      const wait = new Wait(clock, limit, (end) => {
        if (end !== 'woken') queueMicrotask(() => waiting.delete(wait));
        resolve(end);
      });
      waiting.add(wait);
    });
  }

  /**
   * Runs `work` in a slot of the semaphore.
   *
   * @throws the reason of a signal that aborts during the wait
   */
  async run<T>(signals: readonly AbortSignal[], isUrgent: boolean, work: () => Promise<T>): Promise<T> {
    const limit = { timeoutMs: Infinity, signals };
    if (!this.tryTake() && (await this.take(systemClock, limit, isUrgent)) !== 'woken')
      throw signals.find(({ aborted }) => aborted)?.reason;
    try {
      return await work();
    } finally {
      this.pass();
    }
  }

  /** Queues a caller that may wait several times without losing its position. */
  join(): TurnTicket {
    const ticket: TurnTicket = new TurnTicket(() => this.#waiting?.delete(ticket));
    if (this.tryTake()) ticket.wake();
    else (this.#waiting ??= new TransientSet()).add(ticket);
    return ticket;
  }

  /** Releases a slot of the semaphore. It goes directly to the next waiter, so a new caller cannot take it first. */
  pass(): void {
    while (this.#urgent?.size) if (this.#urgent.shift()?.wake()) return;
    while (this.#waiting?.size) if (this.#waiting.shift()?.wake()) return;
    this.#taken -= 1;
  }
}

/** A position in a {@link TurnQueue}. A caller that does not use its turn must {@link leave}. */
export class TurnTicket {
  hasLeft = false;
  #hasTurn = false;
  #wait: Wait | undefined;

  constructor(private readonly dequeue: () => void) {}

  /** Resolves with `woken` once the caller has the turn. After any other result it is still queued. */
  wait(clock: Clock, limit: WaitLimit): Promise<WaitEnd> {
    if (this.#hasTurn) return Promise.resolve('woken');
    return new Promise((resolve) => (this.#wait = new Wait(clock, limit, resolve)));
  }

  wake(): true {
    this.#hasTurn = true;
    this.#wait?.wake();
    return true;
  }

  /** Returns true if the turn has arrived meanwhile. The caller must then pass it on. */
  leave(): boolean {
    const mustPass = this.#hasTurn && !this.hasLeft;
    this.hasLeft = true;
    this.dequeue();
    return mustPass;
  }
}

/**
 * Limits the commands in flight, for a server with few connections. The other commands wait here, and each timeout
 * starts when its command is sent. In a driver's connection pool, the timeout would expire while the command waits.
 */
export class ConcurrencyLimit {
  readonly #turns: TurnQueue | undefined;
  #respondedAtMs = -Infinity;

  /**
   * @param limit undefined: there is no limit
   * @param isSelfTimed the commands enforce their own timeouts, so only the wait for a turn is timed here
   */
  constructor(
    private readonly clock: Clock,
    limit: number | undefined,
    private readonly isSelfTimed = false,
  ) {
    if (limit !== undefined) this.#turns = new TurnQueue(limit);
  }

  /** True if a further command would have to wait. */
  get isFull(): boolean {
    return this.#turns?.isFull ?? false;
  }

  /**
   * @param options as for {@link withinTime}, but `signals` only end the wait for the turn: once the command is sent, they change nothing
   * @throws {ResponseTimeoutError} no command got a response for `timeoutMs`, or a signal ended the wait
   */
  run<Response, Result = Response>(
    timeoutMs: number,
    command: () => Promise<Response>,
    { signals = [], read, recover }: CommandOptions<Response, Result> = {},
  ): Promise<Result> {
    if (!this.#turns)
      return withinTime(this.clock, this.isSelfTimed ? Infinity : timeoutMs, command, { read, recover });
    const inTurn = (): Promise<Response> =>
      this.#inTurn(this.#turns as TurnQueue, timeoutMs, command, signals);
    return withinTime(this.clock, Infinity, inTurn, { read, recover });
  }

  async #inTurn<T>(
    turns: TurnQueue,
    timeoutMs: number,
    command: () => Promise<T>,
    signals: readonly AbortSignal[],
  ): Promise<T> {
    if (!turns.tryTake()) await this.#wait(turns, timeoutMs, signals);
    try {
      const response = await withinTime(this.clock, this.isSelfTimed ? Infinity : timeoutMs, command);
      this.#respondedAtMs = this.clock.monotonicMs();
      return response;
    } finally {
      turns.pass();
    }
  }

  /**
   * Waits until this command may be sent, however long the queue is. It times out only if none of the commands in
   * flight gets a response for `timeoutMs`.
   */
  async #wait(turns: TurnQueue, timeoutMs: number, signals: readonly AbortSignal[]): Promise<void> {
    const startedAtMs = this.clock.monotonicMs();
    const leftMs = (): number =>
      Math.max(startedAtMs, this.#respondedAtMs) + timeoutMs - this.clock.monotonicMs();
    const stalled = new AbortController();
    let timer: Timer;
    const watchProgress = (): void => {
      const delayMs = leftMs();
      if (delayMs <= 0) stalled.abort();
      else timer = this.clock.schedule(delayMs, watchProgress);
    };
    watchProgress();
    const end = await turns.take(this.clock, { timeoutMs: Infinity, signals: [stalled.signal, ...signals] });
    timer!.cancel();
    if (end === 'woken' && leftMs() > 0) return;
    if (end === 'woken') turns.pass();
    throw new ResponseTimeoutError(this.clock.monotonicMs() - startedAtMs);
  }
}

/**
 * The time slice of {@link EventLoopPacer}: how long calls may run in one event-loop iteration before the rest must
 * wait for the next.
 */
const TIME_SLICE_MS = 5;
/** How many queued calls {@link EventLoopPacer} resumes at once before it checks whether its time slice is used up. */
const GROUP_SIZE = 20;

/**
 * Spreads a burst of calls over many event-loop iterations, so that it does not delay renewals and requests.
 *
 * Each key has a FIFO queue. The queues are served round-robin, so a hot key does not delay the others.
 */
export class EventLoopPacer {
  readonly #queues = new Map<unknown, (() => void)[]>();
  /** The end of the current time slice. Until then, callers may continue immediately. */
  #overAtMs = -Infinity;
  /** True once the event-loop iteration in which the time slice began has ended. */
  #hasIterationEnded = true;

  constructor(private readonly clock: Clock) {}

  /** True while any caller is queued. */
  get hasBacklog(): boolean {
    return this.#queues.size > 0;
  }

  /**
   * Returns undefined if the caller may continue in this event-loop iteration. Otherwise it queues the caller under
   * `queueKey`, which can be any value, and returns a promise that the caller must await.
   */
  step(queueKey: unknown): Promise<void> | undefined {
    const nowMs = this.clock.monotonicMs();
    const queue = this.#queues.get(queueKey);
    if (nowMs >= this.#overAtMs && this.#hasIterationEnded) this.#begin(nowMs);
    if (!queue && nowMs < this.#overAtMs) return undefined;
    return new Promise((resume) => {
      if (queue) queue.push(resume);
      else this.#queues.set(queueKey, [resume]);
    });
  }

  #begin(nowMs: number): void {
    this.#overAtMs = nowMs + TIME_SLICE_MS;
    this.#hasIterationEnded = false;
    nextIteration(() => void this.#drain());
  }

  async #drain(): Promise<void> {
    this.#hasIterationEnded = true;
    if (!this.hasBacklog) return;
    this.#begin(this.clock.monotonicMs());
    const overAtMs = this.#overAtMs;
    for (const [name, queue] of this.#queues) {
      const group = queue.splice(0, GROUP_SIZE);
      this.#queues.delete(name);
      // Reinserting moves the queue to the end of the map, so the other queues run first.
      if (queue.length > 0) this.#queues.set(name, queue);
      for (const resume of group) resume();
      await Promise.resolve(); // Let the resumed callers run, so that the time check below includes their work.
      if (this.clock.monotonicMs() >= overAtMs) return;
    }
  }
}

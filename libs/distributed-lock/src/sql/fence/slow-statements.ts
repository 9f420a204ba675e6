// Repeats a check while a statement is slow. `StaleSessions` uses it to look for the sessions that block a statement.

import { captureContext, TransientList, whenSettled } from '../../core/index.js';

/** The check that is repeated for a slow statement. `isRunning` returns false once the statement has ended. */
type Check = (isRunning: () => boolean) => Promise<void>;

interface Watched {
  readonly check: () => Promise<void>;
  /** Timer ticks until the statement's next check. Infinity while a check runs. */
  ticksLeft: number;
}

const TICKS = 4;

/** Repeats a check for each statement that takes about `intervalMs` or longer. Few do, so all share one timer. */
export class SlowStatements {
  readonly #running = new TransientList<Watched>();
  /**
   * Used to start the shared timer outside any call's async context, which the timer would otherwise keep alive after
   * the call has ended.
   */
  readonly #outsideCalls = captureContext('SlowStatements');
  #timer: NodeJS.Timeout | undefined;

  constructor(private readonly intervalMs: number) {}

  /** Runs `check` at each interval until `statement` settles, also after a check has failed. Await the result instead. */
  watch<T>(statement: Promise<T>, check: Check): Promise<T> {
    const isRunning = (): boolean => place.member !== undefined;
    const place = this.#running.add({ check: () => check(isRunning), ticksLeft: TICKS });
    const end = (): void => void this.#running.delete(place);
    this.#timer ??= this.#outsideCalls.runInAsyncScope(() =>
      setTimeout(() => this.#tick(), this.intervalMs / TICKS).unref(),
    );
    return whenSettled(statement, end);
  }

  #tick(): void {
    if (this.#running.size === 0) this.#timer = undefined;
    else this.#timer?.refresh();
    for (const watched of this.#running) {
      if (--watched.ticksLeft > 0) continue;
      watched.ticksLeft = Infinity;
      const rearm = (): void => void (watched.ticksLeft = TICKS);
      watched.check().then(rearm, rearm);
    }
  }
}

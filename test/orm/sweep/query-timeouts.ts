/* Lets a test decide when the drivers' query timeouts expire. A fault then costs no waiting, and a busy machine causes none. */
import timers from 'node:timers';

type Timer = NodeJS.Timeout & { readonly _destroyed?: boolean };

/** The pending timers and their callbacks, by their duration. */
const pending = new Map<number, Map<Timer, () => void>>();

/** Call it inside `describe()`. pg uses the global `setTimeout()`, and mysql2 that of the module. */
export function interceptQueryTimeouts(): void {
  for (const owner of [globalThis, timers]) {
    const { setTimeout } = owner;
    const intercepted = new Proxy(setTimeout, {
      apply(original, self, args): Timer {
        const timer: Timer = Reflect.apply(original, self, args);
        pending.get(Number(args[1]))?.set(timer.unref(), args[0]);
        return timer;
      },
    });
    beforeAll(() => void Object.assign(owner, { setTimeout: intercepted }));
    afterAll(() => void Object.assign(owner, { setTimeout }));
  }
}

/** The timeouts of one pool. */
export class QueryTimeouts {
  /** Give this timeout to the driver. It identifies the pool's timers, and outlasts any test. */
  readonly durationMs = 77_700_000 + pending.size;
  readonly #timers = new Map<Timer, () => void>();

  constructor() {
    pending.set(this.durationMs, this.#timers);
  }

  /** Expires the oldest timeout. False if no statement is waiting. */
  expireNext(): boolean {
    for (const [timer, callback] of this.#timers) {
      this.#timers.delete(timer);
      if (timer._destroyed) continue;
      clearTimeout(timer);
      callback();
      return true;
    }
    return false;
  }
}

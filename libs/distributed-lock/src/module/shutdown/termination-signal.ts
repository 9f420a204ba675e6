// Lets running calls finish at SIGTERM in a process that has no listener for it, as without `enableShutdownHooks()`.
// lifecycle.ts registers each application. See docs/adr/0068-accepted-work-is-not-dropped.md.

import { globalSlot } from '../../core/index.js';

type Finish = () => Promise<void>;

/** The one listener of the process. Two copies of this package share it, or each would leave the signal to the other. */
class SignalListener {
  readonly #applications = new Set<Finish>();
  /** PM2 stops a process with SIGINT. Elsewhere that is Ctrl-C, which must also end a blocked event loop. */
  readonly #signals: readonly NodeJS.Signals[] = 'pm_id' in process.env ? ['SIGTERM', 'SIGINT'] : ['SIGTERM'];
  #isFinishing = false;

  add(finish: Finish): () => void {
    if (this.#applications.size === 0 && !this.#isFinishing) {
      for (const signal of this.#signals) process.prependListener(signal, this.#onSignal);
      process.on('newListener', this.#stayFirst);
    }
    this.#applications.add(finish);
    return () => {
      this.#applications.delete(finish);
      if (this.#applications.size === 0 && !this.#isFinishing) this.#stopListening();
    };
  }

  /** A listener of `process.once()` no longer counts after it has run, so none may come before ours. */
  readonly #stayFirst = (event: string | symbol): void => {
    const signal = this.#signals.find((one) => one === event);
    if (!signal) return;
    queueMicrotask(() => {
      const all = process.rawListeners(signal);
      const earlier = all.slice(0, Math.max(0, all.indexOf(this.#onSignal)));
      // Other listeners may stay ahead. Two that each insist on being first would never stop moving.
      if (!earlier.some((one) => 'listener' in one)) return;
      process.off(signal, this.#onSignal).prependListener(signal, this.#onSignal);
    });
  };

  readonly #onSignal = (signal: NodeJS.Signals): void => {
    if (this.#isFinishing) return; // Both npm and the platform may send the signal.
    // The other listener may send the signal again to end the process, so ours must be gone by then.
    if (hasOtherListener(signal, 1)) return this.#stopListening();
    this.#isFinishing = true;
    void Promise.allSettled([...this.#applications].map((finish) => finish())).then(() => {
      this.#stopListening();
      process.kill(process.pid, signal);
    });
  };

  #stopListening(): void {
    for (const signal of this.#signals) process.off(signal, this.#onSignal);
    process.off('newListener', this.#stayFirst);
  }
}

const listener = globalSlot<SignalListener>('signalListener');

/** Calls `finish` at SIGTERM, and then ends the process by that signal. Returns a function that undoes this. */
export function finishAtSignal(finish: Finish): (() => void) | undefined {
  // Process 1 would ignore the second signal, and live on with closed stores.
  if (process.pid === 1 || isRestartedByNestCli()) return undefined;
  return (listener.value ??= new SignalListener()).add(finish);
}

/**
 * True if some listener decides what the signal does. Those of the package signal-exit only watch: they end the process
 * if no other exists.
 *
 * @param ours how many of the listeners are ours
 */
export function hasOtherListener(signal: NodeJS.Signals, ours = 0): boolean {
  type Emitter = { readonly count: number } | undefined;
  const ofVersion4 = Reflect.get(globalThis, Symbol.for('signal-exit emitter')) as Emitter;
  const ofVersion3 = Reflect.get(process, '__signal_exit_emitter__') as Emitter;
  return process.listenerCount(signal) > ours + (ofVersion4?.count ?? 0) + (ofVersion3?.count ?? 0);
}

/**
 * `nest start --watch` starts the next process without waiting for this one, which must free its ports at once. It
 * passes no mark of its own, so this reads the npm script. Without one, the CLI's Node flag counts in a terminal or
 * with `--debug`.
 */
function isRestartedByNestCli(): boolean {
  const isWatched = /\bnest start\b.* (--watch|-w)\b/.test(process.env['npm_lifecycle_script'] ?? '');
  const [first, ...others] = process.execArgv;
  const isInteractive = process.stdout.isTTY || others.some((flag) => flag.startsWith('--inspect'));
  return (
    isWatched ||
    (first === '--enable-source-maps' && isInteractive && process.env['NODE_ENV'] !== 'production')
  );
}

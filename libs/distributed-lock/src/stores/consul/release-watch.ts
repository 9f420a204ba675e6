import {
  jittered,
  keepListening,
  pause,
  systemClock,
  Waiters,
  withDeadline,
  type KeyWatch,
} from '../../core/index.js';
import type { ConsulCommands } from './consul-commands.js';

/** A query ends after this time and is sent again, so that we notice a connection which broke in silence. */
const QUERY_MS = 20_000;
/** Consul adds up to a sixteenth to the time that it was given. */
const RESPONSE_TIMEOUT_MS = QUERY_MS * (1 + 1 / 16) + 3_000;
/** While a key is not there, each change of another key ends the query. */
const BETWEEN_LOOKS_MS = 50;

/** The one command that listening takes. */
export type ChangeReader = Pick<ConsulCommands, 'readChange'>;

/**
 * Hears when locks become free, by release or because their session ended. It has one blocking query for each key that somebody waits
 * for. When there are more keys than connections, the last ones are not heard, and the core asks in short intervals.
 */
export class ReleaseWatch {
  readonly #keys = new Map<string, WatchedKey>();
  readonly #waiters = new Waiters({
    hears: (name) => this.#keys.get(name)?.hears ?? false,
    begin: (name) => {
      this.#keys.set(name, new WatchedKey(this.commands, name, () => this.#waiters.wake(name)));
      this.#beginNext();
    },
    end: (name) => {
      this.#keys.get(name)?.close();
      this.#keys.delete(name);
      this.#beginNext();
    },
  });
  #closed = false;

  constructor(
    private readonly commands: ChangeReader,
    private readonly maxQueries: number,
  ) {}

  watch(name: string, wake: () => void): KeyWatch {
    return this.#waiters.watch(name, wake);
  }

  /** For what this process knows by itself. */
  wake(name: string): void {
    this.#waiters.wake(name);
  }

  close(): void {
    this.#closed = true;
    for (const key of this.#keys.values()) key.close();
    this.#waiters.clear();
  }

  /** First come, first heard. */
  #beginNext(): void {
    if (this.#closed) return;
    let places = this.maxQueries;
    for (const key of this.#keys.values()) {
      if (places-- === 0) return;
      key.begin();
    }
  }
}

/** Follows the changes of one key. */
class WatchedKey {
  hears = false;
  readonly #stop = new AbortController();
  #begun = false;

  constructor(
    private readonly commands: ChangeReader,
    private readonly name: string,
    private readonly ring: () => void,
  ) {}

  begin(): void {
    if (this.#begun) return;
    this.#begun = true;
    void keepListening(this.#stop.signal, () => this.#hear(this.#stop.signal));
  }

  close(): void {
    this.hears = false;
    this.#stop.abort();
  }

  /** Goes from change to change until a query fails. @returns whether one had been answered */
  async #hear(signal: AbortSignal): Promise<boolean> {
    let index = 0;
    try {
      while (!signal.aborted) {
        const seen = await this.#query(index, signal);
        if (signal.aborted) break;
        if (!this.hears || seen.free) this.ring();
        this.hears = true;
        index = seen.index < index ? 0 : seen.index; // it fell: the servers were restored, and would not answer for long
        if (seen.free) await pause(systemClock, { timeoutMs: jittered(BETWEEN_LOOKS_MS), signals: [signal] });
      }
    } catch {
      // The core asks by itself meanwhile.
    }
    const heard = this.hears;
    this.hears = false;
    return heard;
  }

  #query(index: number, stop: AbortSignal): Promise<{ readonly index: number; readonly free: boolean }> {
    const query = { index, waitMs: QUERY_MS };
    return withDeadline(RESPONSE_TIMEOUT_MS, (late) =>
      this.commands.readChange(this.name, query, AbortSignal.any([stop, late])),
    );
  }
}

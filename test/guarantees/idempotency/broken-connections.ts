import { setTimeout as sleep } from 'node:timers/promises';

import { startProxy, type TcpProxy } from '../../support/servers/index.js';

export const BREAKS = [
  'before the request arrives',
  'before the response arrives',
  'and stays unresponsive',
] as const;
export type Break = (typeof BREAKS)[number];

/** A way to a server that breaks once, at a given request, and comes back by itself. */
export class BreakingLine {
  /** Since the last {@link breakAt}. */
  requests = 0;
  #breakAt = Infinity;
  #how: Break = BREAKS[0];
  #forMs = 0;
  #proxy!: TcpProxy;
  /** Resolves when the line is whole again. */
  healed: Promise<void> = Promise.resolve();

  static async to(targetPort: number): Promise<BreakingLine> {
    const line = new BreakingLine();
    line.#proxy = await startProxy(targetPort, () => line.#onRequest());
    return line;
  }

  get port(): number {
    return this.#proxy.port;
  }

  /** The request at this place, counted from now on, is the last one that is sent for `forMs`. */
  breakAt(place: number, how: Break, forMs: number): void {
    this.requests = 0;
    this.#breakAt = place;
    this.#how = how;
    this.#forMs = forMs;
  }

  stop(): Promise<void> {
    return this.#proxy.stop();
  }

  #onRequest(): void {
    if (++this.requests !== this.#breakAt) return;
    this.healed = this.#break();
  }

  async #break(): Promise<void> {
    const proxy = this.#proxy;
    const brokenAtMs = performance.now();
    if (this.#how === 'and stays unresponsive') proxy.freeze();
    else if (this.#how === 'before the request arrives') proxy.cut();
    else {
      proxy.dropReplies(1);
      while (proxy.dropsReplies) await sleep(1);
      proxy.cut();
    }
    await sleep(this.#forMs - (performance.now() - brokenAtMs));
    await proxy.heal();
  }
}

/** Shorter than the leases that must not be waited for: a claim that is left behind outlasts the retries. */
const RETRY_FOR_MS = 10_000;

/** Tries again and again, for a while. */
export async function untilPaid(send: () => Promise<string>): Promise<string> {
  const endsAtMs = performance.now() + RETRY_FOR_MS;
  for (;;) {
    const result = await send().catch(wordOf);
    if (result.startsWith('paid') || performance.now() > endsAtMs) return result;
    await sleep(100);
  }
}

/** The outcome that a client sees, e.g. `not-started: STORE_UNAVAILABLE`; errors that are not ours say `failed`. */
export function wordOf(error: { readonly outcome?: string; readonly code?: string }): string {
  return `${error.outcome ?? 'failed'}: ${error.code}`;
}

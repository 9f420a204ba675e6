export class ProviderError extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export class Declined extends ProviderError {
  constructor() {
    super(402, 'declined');
  }
}

/** `'lost'`: the request never arrives. `'timeout'`: its response never does. */
type Fault = 'lost' | 'timeout' | 429 | 500;

/** Stores the first response under each key, and declines the card `'bad'`. */
export class KeyedProvider {
  readonly charges: Record<string, unknown>[] = [];
  readonly keys: string[] = [];
  readonly #faults: Fault[];
  readonly #stored = new Map<string, { request: string; response: Error | { id: string } }>();

  /** @param faults one for each of the next requests */
  constructor(...faults: Fault[]) {
    this.#faults = faults;
  }

  readonly charge = async (input: Record<string, unknown>, key: string): Promise<{ id: string }> => {
    this.keys.push(key);
    const fault = this.#faults.shift();
    if (fault === 'lost') throw new Error('timeout');
    if (fault === 429) throw new ProviderError(429, 'rate limit');
    const request = JSON.stringify(input);
    const stored = this.#stored.get(key) ?? { request, response: this.#execute(input, fault) };
    this.#stored.set(key, stored);
    if (stored.request !== request) throw new ProviderError(400, 'key used with other parameters');
    if (fault === 'timeout') throw new Error('timeout');
    if (stored.response instanceof Error) throw stored.response;
    return stored.response;
  };

  #execute(input: Record<string, unknown>, fault?: Fault) {
    if (fault === 500) return new ProviderError(500, 'internal error');
    return input['card'] === 'bad' ? new Declined() : { id: `ch${this.charges.push(input)}` };
  }
}

const isDecline = (error: unknown) => error instanceof Declined;

export const RERUN = { onUnknown: 'rerun', keyTtlMs: 23 * 3_600_000 } as const;
export const CARD = { ...RERUN, isRefusal: isDecline, isStoredRefusal: isDecline };

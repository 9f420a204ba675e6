export class Declined extends Error {
  readonly code = 'card_declined';
}
export class RateLimited extends Error {}

/** What happens to one request. `lost`: it never arrives. `timeout`: it has its effect, and the response is lost. */
export type Fault = 'lost' | 'timeout' | 'rate-limit' | 'stored-500';

export interface Payment {
  readonly card?: string;
  readonly amount?: number;
}

/** A payment provider that stores the first response to each key, as Stripe does. It declines the card `bad`. */
export class Provider {
  readonly charges: Payment[] = [];
  /** The key of each request. */
  readonly keys: string[] = [];
  readonly faults: Fault[];
  readonly #responses = new Map<string, { request: string; response: { id: string } | Error }>();

  constructor(...faults: Fault[]) {
    this.faults = faults;
  }

  readonly charge = async (payment: Payment, key: string): Promise<{ id: string }> => {
    const fault = this.faults.shift();
    this.keys.push(key);
    if (fault === 'lost') throw new Error('timeout');
    if (fault === 'rate-limit') throw new RateLimited('too many requests');
    const request = JSON.stringify(payment);
    const stored = this.#responses.get(key) ?? { request, response: this.#process(payment, fault) };
    this.#responses.set(key, stored);
    if (stored.request !== request) throw new Error('the key was used with other parameters');
    if (fault === 'timeout') throw new Error('timeout');
    if (stored.response instanceof Error) throw stored.response;
    return stored.response;
  };

  readonly lookUp = (key: string) => {
    const response = this.#responses.get(key)?.response;
    if (!response) return 'rerun' as const;
    return response instanceof Error ? { refused: response } : { completed: response };
  };

  #process(payment: Payment, fault: Fault | undefined) {
    if (fault === 'stored-500') return new Error('internal error');
    return payment.card === 'bad' ? new Declined('declined') : { id: `ch${this.charges.push(payment)}` };
  }
}

/** The options that fit this provider. */
export const WITH_KEYS = {
  onUnknown: 'rerun',
  keyTtlMs: 23 * 3_600_000,
  isRefusal: (error: unknown) => error instanceof Declined || error instanceof RateLimited,
  isStoredRefusal: (error: unknown) => error instanceof Declined,
} as const;

/** Returns a function that throws the first `times` times. */
export function failing(times = 1): () => void {
  return () => {
    if (times-- > 0) throw new Error('connection terminated');
  };
}

/** `ok`, or the code or message of the error. */
export const told = (call: Promise<unknown>): Promise<string> =>
  call.then(
    () => 'ok',
    (error) => error.code ?? error.message,
  );

import { Dice, seedOf } from '../dice.js';
import type { Machine } from '../machine.js';
import type { Network, Server } from '../network.js';
import type { Story } from '../story.js';
import { Declined, type Witness } from '../witness.js';

/** A refusal that the provider does not store under the key. */
export class RateLimited extends Declined {}
class ProviderFailed extends Error {}

export interface Payment {
  /** The card or the wallet of one customer. The provider declines the card of a customer whose name begins with `bad`. */
  readonly source: 'card' | 'wallet';
  readonly customer: string;
  readonly bill: string;
}

type Response = string | Error;

/** The payment provider. With `'keys'` it replays its first response to each key. The other kinds charge every request. */
export class Provider implements Server {
  readonly name = 'the provider';
  readonly receivesDuplicates = false;
  awayUntilMs = 0;
  readonly #responses = new Map<string, { readonly payment: string; readonly response: Response }>();
  /** The id of the charge that each key has caused, also if the response was a 500. */
  readonly #charges = new Map<string, string>();
  readonly #sentAtMs = new Map<string, number>();
  readonly #dice: Dice;

  constructor(
    private readonly network: Network,
    private readonly witness: Witness,
    private readonly story: Story,
    private readonly onCharge: (payment: Payment, chargeId: string) => void,
  ) {
    this.#dice = new Dice(seedOf(story.seed, 97));
  }

  async charge(machine: Machine, payment: Payment, key: string): Promise<string> {
    this.#sentAtMs.set(key, this.witness.world.nowMs);
    const response = await this.#send(machine, 'charge', () => this.#respond(payment, key));
    if (response instanceof Error) throw response;
    return response;
  }

  lookUp(machine: Machine, key: string) {
    return this.#send(machine, 'look up', () => {
      const completed = this.#charges.get(key);
      if (completed) return { completed };
      const response = this.#responses.get(key)?.response;
      return response instanceof Declined ? { refused: response } : ('rerun' as const);
    });
  }

  /** What an operator reads in the provider's statement. Undefined while a request may be on its way. */
  statementOf(key: string): 'no-effect' | { readonly completed: string } | undefined {
    const completed = this.#charges.get(key);
    if (completed) return { completed };
    const quietMs = this.witness.world.nowMs - (this.#sentAtMs.get(key) ?? -Infinity);
    return quietMs > this.story.ttlMs * 5 ? 'no-effect' : undefined;
  }

  #respond(payment: Payment, key: string): Response {
    if (this.#fails(0.2)) return new RateLimited('too many requests');
    const stored = this.story.provider === 'keys' ? this.#responses.get(key) : undefined;
    const text = JSON.stringify(payment);
    this.witness.expect((stored?.payment ?? text) === text, 'a key is for one payment', () => key);
    const response = stored?.response ?? this.#process(payment, key);
    this.#responses.set(key, { payment: text, response });
    return response;
  }

  #process(payment: Payment, key: string): Response {
    if (this.#fails(0.04)) return new ProviderFailed('500');
    if (payment.source === 'card' && payment.customer.startsWith('bad')) return new Declined('declined');
    const chargeId = `ch${this.#charges.size + 1}`;
    this.#charges.set(key, chargeId);
    this.onCharge(payment, chargeId);
    return this.#fails(0.04) ? new ProviderFailed('500') : chargeId;
  }

  #fails(share: number): boolean {
    const { witness, story } = this;
    return !witness.hasNoFaults && witness.world.nowMs < story.calmAtMs && this.#dice.chance(share);
  }

  #send<T>(machine: Machine, what: string, work: () => T): Promise<T> {
    return new Promise((resolve, reject) => {
      const limit = machine.clock.schedule(this.story.ttlMs, () => reject(new ProviderFailed('timeout')));
      this.network
        .send(machine, this, what, () => {
          const response = work();
          this.witness.note(this.name, () => `responds to "${what}" with ${textOf(response)}`);
          return Promise.resolve(response);
        })
        .finally(() => limit.cancel())
        .then(resolve, reject);
    });
  }
}

function textOf(response: unknown): string {
  return response instanceof Error ? response.message : JSON.stringify(response);
}

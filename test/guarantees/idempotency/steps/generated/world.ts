// What a generated payment acts on: a provider, a database and the idempotency store, each with seeded faults. Nothing here
// knows the rules of steps. The provider and the database only record what has happened to the money.
import { memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { mockDatabase } from '../../../../../libs/distributed-lock/test/step-internals.js';
import type { Dice } from '../../../../../simulation/world/dice.js';
import { Declined, RateLimited } from '../provider.js';

export const LEASE_MS = 1_000;

export interface Books {
  status: 'OPEN' | 'PAYING' | 'PAID' | 'VOID';
  /** What the customer's account has been debited, less what was released. */
  debited: number;
  bookings: number;
  /** The sellers whose transfers are recorded in the database. */
  payees: string[];
  /** The error with which the database will reject COMMIT, as for a deferred constraint. A transaction sets it. */
  violation?: Error;
}

export interface Request {
  /** The amount that the provider pays out. It is negative for a void, and 0 for a mail. */
  readonly amount: number;
  readonly card?: string;
}

export class World {
  readonly clock = new ManualClock();
  readonly trace: string[] = [];
  books: Books = { status: 'OPEN', debited: 0, bookings: 0, payees: [] };
  /** The net amount that the provider has paid out. */
  left = 0;
  /** The card of each request that has moved money. */
  readonly payees: string[] = [];
  /** The chance of each fault. */
  faultRate = 0;
  /** While the process is down, nothing that it sends arrives. */
  isDown = false;
  /**
   * The number of journal writes that the store keeps. It acknowledges later journal writes and completions, but loses
   * them.
   */
  keptWrites = Infinity;
  readonly #responses = new Map<string, { request: string; response: { id: string } | Error }>();

  constructor(readonly dice: Dice) {}

  /**
   * Simulates I/O that the payment method does outside its steps, such as a read. It may fail with a connection error.
   */
  async callOutside(name: string): Promise<void> {
    if (this.#fault(name, ['error'])) throw new Error('connection terminated');
  }

  /**
   * Sends a request to the mock provider. With `honoursKeys`, a repeated key gets the first response again. A
   * rate-limit error is never stored as that response.
   */
  async send(
    request: Request,
    key: string,
    honoursKeys: boolean,
    faults = request.card === undefined ? [] : ['rate-limit'],
  ): Promise<{ id: string }> {
    const fault = this.#fault(`send ${key} ${JSON.stringify(request)}`, ['lost', 'timeout', ...faults]);
    if (fault === 'lost') throw new Error('timeout');
    if (fault === 'rate-limit') throw new RateLimited('too many requests');
    const text = JSON.stringify(request);
    const known = honoursKeys ? this.#responses.get(key) : undefined;
    const stored = known ?? { request: text, response: this.#process(request, key) };
    this.#responses.set(key, stored);
    if (stored.request !== text) throw new Error('the key was used with other parameters');
    if (fault === 'timeout' || this.#fault('response', [])) throw new Error('timeout');
    if (stored.response instanceof Error) throw stored.response;
    return stored.response;
  }

  readonly lookUp = (key: string) => {
    const response = this.#responses.get(key)?.response;
    if (!response) return 'rerun' as const;
    return response instanceof Error ? { refused: response } : { completed: response };
  };

  /** A mock database. A transaction works on a copy of `books`, and its commit replaces `books` with that copy. */
  database(): ReturnType<typeof mockDatabase> {
    const markers = mockDatabase(undefined);
    const rejections = new Set<unknown>();
    return {
      ...markers,
      provesRollback: (error) => rejections.has(error),
      findAndKeep: (prefix) => this.callOutside('find markers').then(() => markers.findAndKeep(prefix)),
      claimWithin: async (claim, isolation, work) => {
        await this.callOutside('begin');
        const response = await markers.claimWithin(claim, isolation, async (claimed) => {
          const copy = { ...this.books };
          const ending = await work(claimed, copy);
          await this.callOutside(`commit ${JSON.stringify(copy)}`);
          if (copy.violation) {
            rejections.add(copy.violation);
            throw copy.violation;
          }
          this.books = copy;
          return ending;
        });
        await this.callOutside('confirm');
        return response;
      },
    };
  }

  store() {
    const send = async (name: string, args: unknown[], deliver: () => Promise<unknown>) => {
      const fault = this.#fault(name, name === 'put' ? ['lost', 'timeout'] : undefined);
      if (fault === 'lost') throw new Error('connection lost');
      if (name === 'put' && this.keptWrites-- <= 0) return args[1];
      if (name === 'settle' && this.keptWrites <= 0) return 'settled';
      const response = await deliver();
      if (fault === 'timeout') throw new Error('connection lost');
      return response;
    };
    const connect = <T extends object>(target: T): T =>
      new Proxy(target, {
        get(_, name) {
          const member: unknown = Reflect.get(target, name);
          if (name === 'journal') return connect(member as object);
          if (typeof member !== 'function') return member;
          if (name === 'scan') return member.bind(target);
          return (...args: unknown[]) => send(String(name), args, async () => member.apply(target, args));
        },
      });
    return connect(memoryIdempotencyStore({ clock: this.clock }));
  }

  /** Advances the clock until the call has ended. After a crash, the process stays down until its leases have expired. */
  async drive(title: string, call: Promise<unknown>): Promise<string> {
    this.trace.push(title);
    let told: string | undefined;
    call.then(
      (value) => (told = typeof value === 'string' ? value : 'ok'),
      (error) => (told = String(error.code ?? error.message)),
    );
    await this.clock.advance(0);
    while (told === undefined) await this.clock.advance(LEASE_MS / 10);
    if (this.isDown) await this.clock.advance(2 * LEASE_MS);
    this.isDown = false;
    this.trace.push(`  → ${told}`);
    return told;
  }

  #process({ amount, card }: Request, key: string) {
    if (card?.startsWith('bad')) return new Declined('declined');
    this.left += amount;
    if (card) this.payees.push(card);
    return { id: `receipt of ${key}` };
  }

  /** @param faults those besides a crash. Without them, the request only fails if the process is down */
  #fault(what: string, faults: readonly string[] | undefined): string | undefined {
    if (this.isDown) return 'lost';
    if (!faults) return undefined;
    const fault = this.dice.chance(this.faultRate)
      ? this.dice.pick([...faults, ...faults, 'crash'])
      : undefined;
    if (fault ?? /^(send|commit)/.test(what)) this.trace.push(`  ${what}${fault ? `: ${fault}` : ''}`);
    this.isDown = fault === 'crash';
    return this.isDown ? 'lost' : fault;
  }
}

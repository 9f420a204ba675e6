// Clients pay on two replicas, and retry, while faults strike in a seeded order.
import { setTimeout as sleep } from 'node:timers/promises';

import { Replica } from '../../../compatibility/releases.js';
import { until } from '../../../support/eventually.js';
import type { Opened } from '../../../support/opened.js';
import { seededRandom } from '../../../support/seed.js';
import type { TestServer } from '../../../support/servers/index.js';
import { LOAN_IDS } from './loans.js';
import type { Commands, Outcome, Payment, Places } from './shop.js';

export type Fault = 'kill' | 'pause' | 'stall' | 'deploy';

export const SHORT_TIMES = { ttlMs: 1_500, leaseMs: 2_500 };
/** A long pause or stall outlasts both the lock and the lease. A short one only makes the lock uncertain. */
const [LONG_MS, SHORT_MS] = [3_200, 1_200];
const CLIENTS = 12;
const RETRY_MS = 100;
const PAYMENTS_BETWEEN_FAULTS = 40;
const STOPPED = 'IDEMPOTENCY_OUTCOME_UNKNOWN';
const NO_RESPONSE = 'no response';

interface Running {
  readonly replica: Replica<Commands>;
  readonly url: string;
}

export class Load {
  readonly payments: Payment[] = [];
  /** The payments whose last retry has stopped, with the keys of their calls. */
  readonly stopped = new Map<string, string | undefined>();
  readonly #random = seededRandom('faults of payments');
  /** The payments that no client has seen succeed, and that are retried only by {@link retryTheRest}. */
  readonly #postponed: Payment[] = [];
  #replicas: Running[] = [];
  #confirmed = 0;
  #isOver = false;

  constructor(
    private readonly opened: Opened,
    private readonly application: string,
    private readonly places: Places,
    private readonly store: TestServer,
  ) {}

  async boot(): Promise<Running> {
    const replica = new Replica<Commands>('present', this.application);
    this.opened.atEnd(() => replica.kill());
    return { replica, url: await replica.do('open', this.places) };
  }

  /** Resolves when the faults are over, and each client has ended its payment. */
  async run(faults: readonly Fault[]): Promise<void> {
    this.#replicas = [await this.boot(), await this.boot()];
    const clients = Promise.all(Array.from({ length: CLIENTS }, (_, index) => this.#client(index)));
    const shuffled = faults.map((fault) => ({ fault, rank: this.#random() })).sort((a, b) => a.rank - b.rank);
    const struck = new Set<Fault>();
    try {
      for (const { fault } of shuffled) {
        await this.#strike(fault, struck.has(fault) ? SHORT_MS : LONG_MS);
        struck.add(fault);
      }
      await this.#recover();
    } finally {
      this.#isOver = true;
    }
    await clients;
  }

  async retryTheRest(): Promise<void> {
    for (const payment of this.#postponed)
      await until(`${payment.paymentId} has an outcome`, async () => {
        const { code, key } = await this.#send(payment, this.#random);
        if (code === STOPPED) this.stopped.set(payment.paymentId, key);
        return code === undefined || code === STOPPED;
      });
  }

  async #strike(fault: Fault, forMs: number): Promise<void> {
    const index = Math.floor(this.#random() * this.#replicas.length);
    const { replica } = this.#replicas[index]!;
    const successor = fault === 'kill' || fault === 'deploy' ? await this.boot() : undefined;
    await this.#recover();
    if (fault === 'kill') await expect(replica.do('dieInWork')).rejects.toThrow('has exited');
    if (successor) this.#replicas[index] = successor;
    if (fault === 'deploy') await replica.kill('SIGTERM');
    if (fault === 'pause') {
      replica.signal('SIGSTOP');
      await sleep(forMs);
      replica.signal('SIGCONT');
    }
    if (fault === 'stall') {
      this.store.pause();
      await sleep(forMs);
      this.store.resume();
    }
  }

  #recover(): Promise<void> {
    const goal = this.#confirmed + PAYMENTS_BETWEEN_FAULTS;
    return until('payments succeed', () => this.#confirmed >= goal);
  }

  async #client(index: number): Promise<void> {
    const random = seededRandom(`client ${index}`);
    for (let count = 0; !this.#isOver; count += 1) {
      const loanId = LOAN_IDS[Math.floor(random() * LOAN_IDS.length)]!;
      const payment = { loanId, paymentId: `${index}-${count}`, cents: 1 + Math.floor(random() * 100) };
      this.payments.push(payment);
      // Half the clients give up when their replica dies, so that some crashed calls meet no retry.
      const lastCodes = index % 2 === 0 ? [STOPPED] : [STOPPED, NO_RESPONSE];
      let { code } = await this.#send(payment, random);
      while (code !== undefined && !lastCodes.includes(code) && !this.#isOver) {
        await sleep(RETRY_MS);
        ({ code } = await this.#send(payment, random));
      }
      if (code === undefined) this.#confirmed += 1;
      else this.#postponed.push(payment);
    }
  }

  /** After a timeout, the client sends a duplicate while the first request may still be pending. */
  async #send(payment: Payment, random: () => number): Promise<Outcome> {
    const { url } = this.#replicas[Math.floor(random() * this.#replicas.length)]!;
    const headers = { 'Content-Type': 'application/json', Connection: 'close' };
    const signal = AbortSignal.timeout(SHORT_TIMES.leaseMs);
    try {
      const response = await fetch(url, { method: 'POST', headers, body: JSON.stringify(payment), signal });
      const outcome = (await response.json()) as Outcome;
      return response.ok ? outcome : { code: `status ${response.status}` };
    } catch {
      return { code: signal.aborted ? 'timeout' : NO_RESPONSE };
    }
  }
}

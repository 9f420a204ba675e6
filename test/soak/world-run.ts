import { setTimeout as sleep } from 'node:timers/promises';

import { audit } from './audit.js';
import { Books } from './books.js';
import { Customers } from './customers.js';
import { planRound, type Fault } from './fault-plan.js';
import { Story } from './story.js';
import { strikeAll } from './strike.js';
import { Tally } from './tally.js';
import { waysOn } from './worker.module.js';
import { WorkerSlot } from './worker-slot.js';
import { Place, type World } from './worlds.js';

const WORKERS = 3;
const CUSTOMERS = 6;
const ACCOUNTS = 4;
/** Of locks and records. */
const LEASE_MS = 2_000;
const FAULTS_MS = 12_000;
const RESPONSE_TIMEOUT_MS = 60_000;

export interface SoakOrder {
  readonly seed: number;
  /** Without the library's guards and records: money has to be lost. */
  readonly unsafe: boolean;
}

/** Lives through one round of faults after the other, and looks at the money after each of them. */
export class WorldRun {
  readonly #story = new Story();
  readonly tally: Tally;
  readonly #workers: readonly WorkerSlot[];
  /** Of the round before: a request that was late then may have come to something since. */
  #before: Pick<Customers, 'requested'> = { requested: [] };

  private constructor(
    private readonly place: Place,
    private readonly books: Books,
    private readonly order: SoakOrder,
  ) {
    this.tally = new Tally(place.world.name, this.#story.broken);
    this.#workers = Array.from({ length: WORKERS }, (_, index) => this.#worker(index));
  }

  /** Resolves once all its servers and workers run. */
  static async start(world: World, order: SoakOrder): Promise<WorldRun> {
    const place = await Place.of(world);
    const run = new WorldRun(place, await Books.open(place.storage('servers')), order);
    await Promise.all(run.#workers.map((worker) => worker.start()));
    return run;
  }

  /** One round after the other, until this reading of `performance.now()`, or until something is broken. */
  async live(untilMs: number): Promise<void> {
    let round = 0;
    do await this.#round(`r${(round += 1)}`);
    while (performance.now() < untilMs && this.tally.broken.length === 0);
  }

  async stop(): Promise<void> {
    await Promise.all(this.#workers.map((worker) => worker.stop()));
    await this.books.close();
    await this.place.stop();
  }

  async #round(name: string): Promise<void> {
    const accounts = Array.from({ length: ACCOUNTS }, (_, i) => `${name}-${i}`);
    await this.books.openAccounts(accounts);
    const customers = new Customers(
      name,
      this.#workers,
      waysOn(this.place.storage('servers')),
      this.tally,
      this.#story,
    );
    const closing = new AbortController();
    const served = customers.comeAndGo(accounts, CUSTOMERS, closing.signal);
    await strikeAll(this.#plan(name), this.place, this.#workers, (fault) => this.#note(fault));
    this.#story.record('the last fault is over');
    closing.abort();
    const waits = this.#payIntoAll(customers, accounts);
    await Promise.race([Promise.all([served, waits]), sleep(RESPONSE_TIMEOUT_MS)]);
    for (const { requested } of [this.#before, customers]) {
      await audit(requested, this.books, this.#story, this.order.unsafe);
    }
    this.#before = customers;
    this.#story.turnPage();
  }

  /** A key that stays blocked leaves its payment open, which fails the audit. The wait is only reported. */
  async #payIntoAll(customers: Customers, accounts: readonly string[]): Promise<void> {
    const paid = async (id: string): Promise<number> => {
      const startedMs = performance.now();
      await customers.payInto(id, { insists: true });
      return performance.now() - startedMs;
    };
    const waitsMs = await Promise.all(accounts.map(paid));
    this.tally.slowestWaitMs = Math.max(this.tally.slowestWaitMs, ...waitsMs);
  }

  #plan(round: string): ReturnType<typeof planRound> {
    const { world, servers } = this.place;
    const targets = { workers: WORKERS, servers: servers.length, mayLoseData: world.lockServers > 1 };
    return planRound(`${this.order.seed}/${world.name}/${round}`, targets, FAULTS_MS, LEASE_MS);
  }

  #note({ kind, target, step, lastsMs }: Fault): void {
    this.tally.faults.set(kind, (this.tally.faults.get(kind) ?? 0) + 1);
    const where = kind.startsWith('worker') ? `${target} ${step}` : target;
    this.#story.record(`${kind}: ${where}, for ${(lastsMs / 1_000).toFixed(1)} s`);
  }

  /** The first one is behind the network that fails. */
  #worker(index: number): WorkerSlot {
    const name = `worker ${index}`;
    const storage = this.place.storage(index === 0 ? 'proxies' : 'servers');
    return new WorkerSlot(
      name,
      { storage, leaseMs: LEASE_MS, unsafe: this.order.unsafe },
      {
        staleWriteRejected: () => (this.tally.staleWritesRejected += 1),
        begun: (id, attempt) => {
          this.tally.mostAttempts = Math.max(this.tally.mostAttempts, attempt);
          this.#story.record(`${name} begins attempt ${attempt}`, id);
        },
        broken: (reason) => this.#story.recordViolation(reason),
      },
    );
  }
}

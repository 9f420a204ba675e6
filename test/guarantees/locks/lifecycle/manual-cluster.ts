import { Agent, request, type IncomingMessage, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';

import type { INestApplication } from '@nestjs/common';
import { SchedulerRegistry } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  type IdempotencyStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { until } from '../../../support/eventually.js';
import { nestedApp, resultOf, type Cell, type Entry, type Level, type Methods } from './nested-app.js';

export const TTL_MS = 6_000;
const WAIT_MS = 100;
export const GRACE_MS = 2_000;

/**
 * Replicas that share a manual clock and in-memory stores. They run all cells at once. A cell is a method with one
 * decorator that calls a method with another.
 */
export class ManualCluster {
  readonly clock = new ManualClock(Date.now());
  readonly store = memoryStore({ clock: this.clock });
  readonly records = memoryIdempotencyStore({ clock: this.clock });
  /** A log of what has happened, in order, with entries such as `lock-keys outer committed`. */
  readonly history: string[] = [];
  readonly replicas: Replica[] = [];

  constructor(
    readonly cells: readonly Cell[],
    readonly entry: Entry,
  ) {}

  count({ id }: Cell, level: Level, event: 'started' | 'committed' | 'onCrash') {
    return this.history.filter((one) => one === `${id} ${level} ${event}`).length;
  }

  /** Moves the clock only while `promise` is pending. */
  async settle<T>(promise: Promise<T>) {
    let isPending = true;
    const result = promise.finally(() => (isPending = false));
    while (isPending) await this.clock.advance(50);
    return result;
  }

  async close() {
    for (const replica of this.replicas) {
      replica.isConnected = true;
      replica.agent.destroy();
      replica.proceed(new Error('the test is over'));
    }
    await this.settle(Promise.all(this.replicas.map(({ app }) => app.close())));
  }
}

export class Replica {
  app!: INestApplication;
  isConnected = true;
  openTransactions = 0;
  /**
   * Whether the outer or the inner method of each nested pair pauses after its effect, until {@link proceed} is called.
   */
  parksAt: Level | undefined;
  /** For each cell (a pair of nested methods), the first result of calling its outer method. */
  readonly results = new Map<Cell, string>();
  readonly agent = new Agent();
  readonly #parked: ((error?: Error) => void)[] = [];

  constructor(private readonly cluster: ManualCluster) {}

  get locks() {
    return this.app.get(LockService);
  }

  async boot(maxHoldMs?: number) {
    const { cells, entry, clock, store, records, history, replicas } = this.cluster;
    const locks = DistributedLockModule.forRoot({
      clock,
      store: this.#connect(store),
      defaults: { ttlMs: TTL_MS, waitMs: WAIT_MS, outageWaitMs: 0 },
      idempotency: {
        caller: 'anybody',
        store: this.#withTransactions(this.#connect(records)),
        defaults: { leaseMs: TTL_MS, waitMs: WAIT_MS },
      },
      shutdownGraceMs: GRACE_MS,
    });
    const script = {
      maxHoldMs,
      body: this.#body.bind(this),
      onCrash: ({ id }: Cell, level: Level) => history.push(`${id} ${level} onCrash`),
      report: (cell: Cell, result: string) => this.results.has(cell) || this.results.set(cell, result),
    };
    const module = await Test.createTestingModule({
      imports: [nestedApp(cells, entry, script, [locks])],
    }).compile();
    this.app = module.createNestApplication({ logger: false });
    await (entry === 'route' ? this.app.listen(0, '127.0.0.1') : this.app.init());
    replicas.push(this);
  }

  /** Calls the outer method of each nested pair. Leader methods are skipped, because they start by themselves. */
  start() {
    const { cells, entry } = this.cluster;
    for (const cell of cells) {
      if (entry === 'cron') {
        const job = this.app.get(SchedulerRegistry).getCronJob(cell.id);
        // No timer can call a job that was never started, so that call would count as `runOnInit`.
        job.start();
        void job.stop();
        job.lastExecution = new Date(); // as its timer does
        void job.fireOnTick();
      } else if (entry !== 'leader') void this.pay(cell).then((result) => this.results.set(cell, result));
    }
  }

  pay(cell: Cell) {
    return this.cluster.entry === 'route' ? resultOf(this.#post(cell)) : this.call(cell, 'outer');
  }

  call(cell: Cell, level: Level) {
    return resultOf(this.app.get<Methods>(cell.id)[level]());
  }

  parked() {
    return until('all cells are parked', () => this.#parked.length === this.cluster.cells.length);
  }

  proceed(error?: Error) {
    this.parksAt = undefined;
    for (const resume of this.#parked.splice(0)) resume(error);
  }

  async #body({ id }: Cell, level: Level, transaction: unknown) {
    const { history } = this.cluster;
    history.push(`${id} ${level} started`);
    ((transaction as string[] | undefined) ?? history).push(`${id} ${level} committed`);
    const error =
      level === this.parksAt && (await new Promise<Error | undefined>((resume) => this.#parked.push(resume)));
    if (error) throw error;
  }

  async #post({ id }: Cell) {
    const { port } = (this.app.getHttpServer() as Server).address() as AddressInfo;
    const options = { method: 'POST', agent: this.agent, headers: { 'Idempotency-Key': id } };
    const response = await new Promise<IncomingMessage>((resolve, reject) =>
      request(`http://127.0.0.1:${port}/${id}`, options, resolve).on('error', reject).end(),
    );
    const body = await text(response);
    if (response.statusCode === 201) return body;
    if (response.statusCode! < 500) return 'not-started';
    return (JSON.parse(body) as { outcome?: string }).outcome ?? 'failed';
  }

  #connect<Store extends object>(store: Store): Store {
    const link: Record<string, unknown> = { ...store, close: async () => undefined };
    for (const name of ['tryAcquire', 'renew', 'release', 'look', 'claim', 'settle', 'read']) {
      const command = Reflect.get(store, name) as ((...args: unknown[]) => unknown) | undefined;
      if (!command) continue;
      link[name] = (...args: unknown[]) =>
        this.isConnected ? command.apply(store, args) : Promise.reject(new Error('ECONNRESET'));
    }
    const { watch } = store as { watch?: () => unknown };
    return { ...link, watch: watch?.bind(store) } as Store;
  }

  /**
   * Adds fake transactions, each a list of writes, to the store, because a real database cannot follow the manual
   * clock. processes.full.spec.ts tests real transactions.
   */
  #withTransactions(store: IdempotencyStore): IdempotencyStore {
    return {
      ...store,
      transactions: {
        requireReady: () => undefined,
        renewable: () => true,
        claimWithin: () => Promise.reject(new Error('no cell claims inside its transaction')),
        settleWithin: async ({ id, ownerId }, _isolation, work) => {
          const writes: string[] = [];
          this.openTransactions += 1;
          const ending = await work(writes).finally(() => (this.openTransactions -= 1));
          const result = await store.settle(id, ownerId, ending, 1_000);
          if (result === 'settled') this.cluster.history.push(...writes);
          return result;
        },
      },
    };
  }
}

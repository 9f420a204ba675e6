// Applications that write accounts in one database. Their time only passes when a test says so, or while one of them waits.
import { setImmediate as nextIteration, setTimeout as sleep } from 'node:timers/promises';

import { type INestApplicationContext, Module, type ModuleMetadata } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  type Clock,
  DistributedLockModule,
  type DistributedLockOptions,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { ClaimRows, MongoServer } from '../../../../libs/distributed-lock/test/claim-internals.js';

const POLL_MS = 250;

export interface Setup extends DistributedLockOptions {
  readonly key?: string;
  readonly layer?: Layer;
}

/** A data layer. `increment` reads the balance of account 1, and writes it after a pause. */
export interface Layer {
  module(key: string): ModuleMetadata;
  increment(app: INestApplicationContext): Promise<unknown>;
}

export interface Bank {
  readonly layer: Layer;
  /** As the command line takes it. */
  readonly url: string;
  /** Removes all fences and claims, and sets the balance to 0. */
  reset(): Promise<unknown>;
  balance(): Promise<number>;
  /** The names in the claims. */
  claimants(): Promise<string[]>;
  /** Changes the claims as if the clock of the database had advanced. */
  age(ms: number): Promise<unknown>;
}

export class Programs {
  /** The reads and writes of claims. On MongoDB, only those of a program that takes no lock. */
  statements: string[] = [];
  logged: string[] = [];
  /** Runs once, between the next read of claims and its write. */
  beforeWrite: (() => Promise<unknown>) | undefined;
  #manual = new ManualClock();
  #store = memoryStore();
  #waiting = 0;
  #step: Promise<void> | undefined;
  readonly #apps = new Set<INestApplicationContext>();
  readonly #pending = new Set<Promise<unknown>>();
  readonly #clock: Clock = {
    monotonicMs: () => this.#manual.monotonicMs(),
    wallMs: () => this.#manual.wallMs(),
    schedule: (delayMs, run) => {
      const count = Number(delayMs === POLL_MS);
      this.#waiting += count;
      return this.#manual.schedule(delayMs, () => ((this.#waiting -= count), run()));
    },
  };

  /** Registers hooks, so the instance serves the tests of the `describe` block that creates it. */
  constructor(private readonly bank: () => Bank) {
    beforeEach(async () => {
      jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'development' });
      [this.#manual, this.#waiting, this.statements, this.logged] = [new ManualClock(), 0, [], []];
      this.#track(ClaimRows.prototype, 'read', 'write', 'close');
      this.#track(MongoServer.prototype, 'find', 'write');
      await bank().reset();
    });
    afterEach(() => this.stopAll().finally(() => jest.restoreAllMocks()));
  }

  get clock(): ManualClock {
    return this.#manual;
  }

  rootOf({ key = 'account:<id>', layer = this.bank().layer, ...options }: Setup): new () => object {
    const { imports = [], providers } = layer.module(key);
    const locks = DistributedLockModule.forRoot({
      store: this.#store,
      clock: this.#clock,
      defaults: { waitMs: 60_000 },
      ...options,
    });
    @Module({ imports: [locks, ...imports], providers })
    class AppModule {}
    return AppModule;
  }

  async boot(setup: Setup) {
    const { key = 'account:<id>', layer = this.bank().layer } = setup;
    const note = (line: unknown) => void this.logged.push(String(line));
    const logger = { log: () => undefined, warn: note, error: note };
    const app = await NestFactory.create(this.rootOf(setup), { logger, abortOnError: false });
    this.#apps.add(app);
    const stop = () => this.#idle().then(() => this.#apps.delete(app) && app.close());
    const startMs = this.#manual.monotonicMs();
    await this.waitFor(app.init()).catch((error: unknown) =>
      stop().then(() => Promise.reject(error as Error)),
    );
    const locks = app.get(LockService);
    const hold = <T>(work: () => Promise<T>) => locks.withLock(key.replace(/<\w+>/, '1'), work);
    const deposit = () => this.waitFor(hold(() => layer.increment(app)));
    return { app, stop, hold, deposit, waitedMs: this.#manual.monotonicMs() - startMs };
  }

  /** Lets time pass while a program waits for a claim, until `work` has ended. */
  async waitFor<T>(work: Promise<T>): Promise<T> {
    const settled = Promise.allSettled([work]);
    while (!(await Promise.race([settled, sleep(2)]))) {
      if (this.#waiting > 0) this.#step ??= this.pass(POLL_MS).finally(() => (this.#step = undefined));
      await this.#step;
    }
    return work;
  }

  async pass(ms: number, stepMs = Math.min(ms, 1_000)): Promise<void> {
    for (let passedMs = 0; passedMs < ms; passedMs += stepMs) {
      await this.#idle();
      await this.bank().age(stepMs);
      await this.#manual.advance(stepMs);
    }
    await this.#idle();
  }

  /** As {@link pass}, for a database that cannot be reached. Call {@link Bank.age} afterwards. */
  async passInOutage(ms: number): Promise<void> {
    await this.#idle();
    await this.#manual.advance(ms);
    await this.#idle();
  }

  async stopAll(): Promise<void> {
    await this.#idle();
    for (const app of this.#apps) await app.close();
    this.#apps.clear();
    this.#store = memoryStore();
  }

  async #idle(): Promise<void> {
    do await Promise.allSettled(this.#pending).then(() => nextIteration());
    while (this.#pending.size > 0);
  }

  #track(prototype: object, ...names: string[]): void {
    const methods = prototype as Record<string, (...args: unknown[]) => Promise<unknown>>;
    for (const name of names) {
      const original = methods[name]!;
      const note = (call: Promise<unknown>) => {
        if (name !== 'close') this.statements.push(name === 'write' ? name : 'read');
        this.#pending.add(call);
        return call.finally(() => this.#pending.delete(call));
      };
      const interruption = () => {
        const { beforeWrite } = this;
        if (name !== 'write' || this.statements.at(-1) !== 'read') return undefined;
        this.beforeWrite = undefined;
        return beforeWrite?.();
      };
      jest.spyOn(methods, name).mockImplementation(function (this: object, ...args) {
        const send = () => note(original.apply(this, args));
        return interruption()?.then(send) ?? send();
      });
    }
  }
}

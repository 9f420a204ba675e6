// The replicas of a story, their shared stores, and the faults.
import { AsyncResource } from 'node:async_hooks';

import type { INestApplicationContext } from '@nestjs/common';
import type { IdempotencyService, ScheduledJobs } from 'nestjs-distributed-lock';

import { Dice, seedOf } from '../world/dice.js';
import type { Ledger } from './ledger.js';
import type { LoadedRelease } from './load-release.js';
import { billingTicksOf, type Fault, type TickStory } from './story.js';
import { SimulatedProcess, type VirtualTime } from './time.js';

const LATENCY_MS = 2;
const KILL_AFTER_MS = 30_000;

export class Replica extends SimulatedProcess {
  application: INestApplicationContext | undefined;
  jobs: ScheduledJobs | undefined;
  records: IdempotencyService | undefined;
  isClosing = false;

  get obeysPauses(): boolean {
    return this.jobs !== undefined && 'pause' in this.jobs;
  }
}

export type Releases = readonly [LoadedRelease, ...LoadedRelease[]];

export class Cluster {
  readonly #replicas: Replica[] = [];
  readonly #dice: Dice;
  readonly #store: ReturnType<LoadedRelease['memoryStore']>;
  readonly #records: ReturnType<LoadedRelease['memoryIdempotencyStore']>;
  readonly #tickTimes: readonly string[];
  /** A write triggers a fault in its writer's async context, which the replicas that it boots must not inherit. */
  readonly #outside = new AsyncResource('Cluster');
  #faults: readonly Fault[] = [];
  #writes = 0;
  #outageUntilMs = 0;
  #calmAtMs = 0;

  constructor(
    private readonly time: VirtualTime,
    private readonly releases: Releases,
    private readonly story: TickStory,
    private readonly ledger: Ledger,
  ) {
    this.#dice = new Dice(seedOf(story.seed, 1));
    this.#store = releases[0].memoryStore();
    if (story.batchesMarkers) this.#addMarkerCommands();
    this.#records = releases[0].memoryIdempotencyStore();
    this.#tickTimes = billingTicksOf(story).map((ms) => new Date(ms).toISOString());
  }

  get up(): Replica[] {
    return this.#replicas.filter(({ jobs, isDead, isClosing }) => jobs && !isDead && !isClosing);
  }

  /** A script runs the first release, and no fault strikes it. */
  boot(delayMs: number, script = false): Replica {
    const index = script ? 0 : this.#dice.below(this.releases.length);
    const release = this.releases[index] as LoadedRelease;
    const name = script ? 'operator' : `${index === 0 ? 'replica' : 'old'}-${this.#replicas.length}`;
    const replica = new Replica(name, this.#skewMs());
    if (!script) this.#replicas.push(replica);
    this.time.after(delayMs, replica, async () => {
      const store = this.#remote(this.#store, replica);
      const idempotency = { store: this.#remote(this.#records, replica) };
      try {
        const options = { name, namespace: 'shop', script, store, idempotency };
        replica.application = await release.createApplication(this.story, this.ledger, options);
        replica.records = replica.application.get(release.IdempotencyService);
        replica.jobs = replica.application.get(release.ScheduledJobs);
        this.ledger.log(`is up, with a clock skew of ${replica.skewMs} ms`);
      } catch (error) {
        this.ledger.expect(/connection lost/.test(String(error)), `it boots: ${String(error)}`);
        replica.isDead = true;
        this.boot(10_000);
      }
    });
    return replica;
  }

  /** Replaces all replicas, and leaves `downMs` between the old and the new ones. */
  restart(downMs: number): void {
    for (const old of this.up) {
      const stopInMs = Math.max(0, -downMs);
      const exit = (): boolean => (old.isDead = true);
      old.isClosing = true;
      this.time.after(stopInMs, old, () => old.application?.close().finally(exit));
      this.time.after(stopInMs + KILL_AFTER_MS, undefined, exit);
      this.boot(Math.max(0, downMs));
    }
  }

  /** Lets the faults strike, and waits until they have ended and no billing has been active for `quietMs`. */
  async suffer(faults: readonly Fault[], quietMs: number): Promise<void> {
    const { time } = this;
    [this.#faults, this.#writes, this.#calmAtMs] = [faults, 0, time.nowMs];
    for (const fault of faults)
      if ('ms' in fault.at) time.after(fault.at.ms, undefined, () => this.#strike(fault));
    const latestMs = time.nowMs + 20 * quietMs;
    while (time.nowMs < Math.min(latestMs, this.#calmAtMs + quietMs)) await time.advance(5_000);
    this.#faults = [];
  }

  #strike({ kind, forMs, hitsRunner }: Fault, writer?: Replica): void {
    const { up, ledger } = this;
    const victim = writer ?? up.find((one) => hitsRunner && one === ledger.runner) ?? this.#dice.pick(up);
    if (!up.includes(victim)) return;
    const untilMs = this.time.nowMs + forMs;
    this.#calmAtMs = Math.max(this.#calmAtMs, untilMs);
    ledger.log(`FAULT: ${kind} of ${victim.name}, ${forMs} ms`);
    if (kind === 'pause') victim.pausedUntilMs = untilMs;
    else if (kind === 'cut') victim.cutOffUntilMs = untilMs;
    else if (kind === 'outage') this.#outageUntilMs = untilMs;
    else if (kind === 'clock step') victim.skewMs = this.#skewMs(4_500);
    else if (kind === 'deploy') this.restart(-3_000);
    else if (kind === 'restart') this.restart(forMs);
    else {
      victim.isDead = true;
      if (kind === 'kill' || up.length === 1) this.boot(forMs);
    }
  }

  /** Gives the memory store the commands of Redis and PostgreSQL. A fault may strike between the keys of one write. */
  #addMarkerCommands(): void {
    const store = this.#store;
    store.areTaken = (keys) => Promise.all(keys.map(async (key) => Boolean(await store.look?.(key, 0))));
    store.mark = (markers) =>
      Promise.all(
        markers.map(async ({ key, ttlMs }) => {
          const { kind } = await store.tryAcquire({ key, ownerId: 'marker', ttlMs }, 0);
          await store.release({ key, ownerId: 'marker', keepForMs: ttlMs }, 0);
          return kind === 'granted';
        }),
      );
  }

  /** Sends the markers of one write separately, forwards or backwards. */
  async #markInAnyOrder(
    markers: readonly object[],
    send: (marker: object) => Promise<unknown>,
  ): Promise<unknown[]> {
    const responses = new Map<object, unknown>();
    for (const marker of this.#dice.chance(0.5) ? markers : [...markers].reverse())
      responses.set(marker, await send(marker));
    return markers.flatMap((marker) => responses.get(marker));
  }

  #skewMs(limitMs = this.story.skewMs): number {
    return Math.round(this.#dice.between(-limitMs, limitMs));
  }

  /** A store as one replica reaches it. A command or its response may be lost. */
  #remote<T extends object>(store: T, replica: Replica): T {
    const { time } = this;
    const isCutOff = (): boolean => Math.max(replica.cutOffUntilMs, this.#outageUntilMs) > time.nowMs;
    const send = (
      name: string,
      command: (...args: unknown[]) => unknown,
      args: unknown[],
    ): Promise<unknown> =>
      new Promise((resolve, reject) => {
        const fail = (): void => reject(new Error('connection lost'));
        time.after(LATENCY_MS, undefined, async () => {
          if (isCutOff()) return void time.after(1_000, replica, fail);
          const response = await command.apply(store, args);
          this.#observe(replica, name, args, response);
          time.after(LATENCY_MS, replica, () => (isCutOff() ? fail() : resolve(response)));
        });
      });
    return new Proxy(store, {
      get: (_, name: string): unknown => {
        const value: unknown = store[name as keyof T];
        if (name === 'answersAtOnce' || name === 'watch') return undefined;
        if (name === 'close') return () => Promise.resolve();
        if (name === 'scan') return (value as () => unknown).bind(store);
        if (name === 'board' || name === 'journal') return this.#remote(value as object, replica);
        if (typeof value !== 'function' || name in {}) return value;
        if (name === 'mark')
          return (markers: object[]) =>
            this.#markInAnyOrder(markers, (marker) => send(name, value as () => unknown, [[marker]]));
        return (...args: unknown[]) => send(name, value as () => unknown, args);
      },
    });
  }

  #observe(replica: Replica, command: string, args: unknown[], response: unknown): void {
    if (command === 'settle' && response === 'settled') {
      const ending = JSON.stringify(args[2]);
      const bill = /"done".*(bill-\d+-\d)/.exec(ending)?.[1];
      if (bill && !ending.includes('stop-note')) this.ledger.completed.add(bill);
    }
    const { key } = Object(command === 'mark' ? args.flat()[0] : args[0]) as { key?: string };
    if (!key || key.includes('expected') || !this.#tickTimes.some((time) => key.includes(time))) return;
    if (command !== 'look') this.#calmAtMs = Math.max(this.#calmAtMs, this.time.nowMs);
    const isGranted = command === 'tryAcquire' && (response as { kind: string }).kind === 'granted';
    const isMarked = command === 'mark' && (response as boolean[])[0];
    if (!isGranted && !isMarked) return;
    this.ledger.log(`${replica.name} writes ${key}`);
    const skippedAt = / @ (\S+) paused$/.exec(key)?.[1];
    if (skippedAt) this.ledger.skipped.add(Date.parse(skippedAt));
    this.#writes += 1;
    for (const fault of this.#faults)
      if ('write' in fault.at && fault.at.write === this.#writes)
        this.#outside.runInAsyncScope(() => this.#strike(fault, replica));
  }
}

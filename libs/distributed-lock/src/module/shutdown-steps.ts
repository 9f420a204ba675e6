// The shutdown of an application, as one sequence. lifecycle.ts calls each method from a hook of Nest, in this order:
//
//   begin()           before any `onModuleDestroy` of the application
//                     Each hook up to the drain then waits until no call is running (hook-barrier.ts)
//   drain()           after every `beforeApplicationShutdown`, such as the delay of Terminus
//                     Nest then closes its servers and transports
//   finish()          before any `onApplicationShutdown`, where clients and data sources close
//   close()           after every `onApplicationShutdown`
//
// Without shutdown hooks, `runAtSignal()` takes the same steps, but calls no hook of the application.
// docs/production/deploying.md has the same steps. finishing-drain.ts has the rules of `finishOnShutdown`.

import type { Server } from 'node:http';

import type { HttpAdapterHost, ModulesContainer } from '@nestjs/core';

import type { LeaderElection } from '../jobs/scheduling/index.js';
import type { LockService } from '../locks/index.js';
import { FinishingDrain } from './shutdown/finishing-drain.js';
import {
  closeTransports,
  idempotencyOf,
  retireLocks,
  type LockEvents,
  MessageConsumers,
} from '../nest/index.js';
import { HookBarrier } from './shutdown/hook-barrier.js';
import { MODULE_RULES, type ModuleOptions } from './module-options.js';
import type { QueueWorkers } from './shutdown/queue-workers.js';
import { unlessTimersAreFrozen } from './shutdown/real-clock.js';
import { ShutdownHooks } from './shutdown/shutdown-hooks.js';
import { finishAtSignal } from './shutdown/termination-signal.js';

/**
 * The shutdown waits for running work twice. This is the minimum grace period of the second wait, so that disconnect
 * handlers can run even if the first wait used up `shutdownGraceMs`.
 */
const MIN_FINAL_GRACE_MS = 1_000;

interface Application {
  readonly locks: LockService;
  readonly elections: LeaderElection;
  readonly events: LockEvents;
  readonly workers: QueueWorkers;
  readonly modules: ModulesContainer;
  readonly adapterHost: HttpAdapterHost;
}

/** Each step runs only once, although an application with microservices may call its hooks several times. */
export class Shutdown {
  readonly #consumers: MessageConsumers;
  readonly #finishing: FinishingDrain | undefined;
  readonly #barrier: HookBarrier;
  readonly #graceMs: number;
  /** Resolves with what is left of the grace period. */
  #drained: Promise<number> | undefined;
  #hooks: ShutdownHooks | undefined;
  #closed: Promise<void> | undefined;
  #ignoreSignal: (() => void) | undefined;

  constructor(
    private readonly app: Application,
    { finishOnShutdown = MODULE_RULES.finishOnShutdown.default, shutdownGraceMs }: ModuleOptions,
  ) {
    const { lifecycle, clock } = app.locks.runtime;
    this.#graceMs = shutdownGraceMs ?? MODULE_RULES.shutdownGraceMs.default;
    this.#consumers = new MessageConsumers(app.modules, lifecycle);
    const dropsEvents = (): boolean =>
      app.modules.values().some(({ metatype }) => metatype.name === 'CqrsModule');
    const queues = { consumers: this.#consumers, workers: app.workers, graceMs: this.#graceMs, dropsEvents };
    this.#finishing = finishOnShutdown ? new FinishingDrain(clock, queues) : undefined;
    this.#barrier = new HookBarrier(lifecycle, clock, queues);
    lifecycle.delaysRejections = true;
    lifecycle.policy = this.#finishing;
  }

  /** Takes all steps at SIGTERM, if nothing else listens for it. */
  runAtSignal(): void {
    this.#ignoreSignal ??= finishAtSignal(async () => {
      this.app.workers.replacesKill = true;
      // A successor may want the port before the leaders have stopped.
      this.#stopAccepting();
      await this.#begin();
      await this.drain();
      // Not awaited, because an open stream would keep the process alive. If it fails, the exit closes the transports.
      closeTransports(this.app.modules).catch(() => undefined);
      await this.finish();
      await this.close();
    });
  }

  /**
   * Leaders give up their roles. From now on, the application's hooks wait for running calls.
   *
   * @param ownModules the classes whose hooks take these steps
   */
  begin(ownModules: readonly object[]): Promise<void> {
    this.#hooks ??= new ShutdownHooks(this.app.modules, ownModules, this.#barrier);
    return this.#begin();
  }

  /**
   * Queue consumers stop fetching, and work that has arrived gets `shutdownGraceMs` to finish, while the transports can
   * still respond. Resolves when Nest may close them: after the drain, or during it if messages keep arriving.
   */
  async drain(): Promise<void> {
    this.#drained ??= this.#drain();
    await (this.#finishing?.untilTransportsMayClose(this.#drained) ?? this.#drained);
    await this.#consumers.awaitReplies();
  }

  /**
   * Drains again, for work that closing the transports has started, such as `handleDisconnect`. Calls stay rejected
   * afterwards, and the stores close. Beside a queue job that has outlasted the grace period, it resolves before that.
   */
  async finish(): Promise<void> {
    await (this.#finishing?.untilHooksMayRun(() => this.#close()) ?? this.#close());
  }

  /** Nest waits for no queue job any longer, so the stores close in any case. */
  close(): Promise<void> {
    this.#finishing?.stopWaitingForJobs();
    return this.#close().finally(this.#ignoreSignal);
  }

  /** From now on, a hook that stops a queue worker limits the long waits of jobs. */
  #begin(): Promise<void> {
    this.app.workers.expectShutdown(this.#graceMs);
    return this.app.elections.close();
  }

  #stopAccepting(): void {
    this.#finishing?.stopAccepting(this.app.adapterHost.httpAdapter?.getHttpServer() as Server | undefined);
  }

  async #drain(): Promise<number> {
    const { locks, workers } = this.app;
    const { clock, lifecycle } = locks.runtime;
    this.#hooks?.restore();
    const graceMs = this.#barrier.end();
    const deadlineMs = clock.monotonicMs() + graceMs;
    // Locks that outlast the grace period count as lost. Their RabbitMQ messages go back to the queue.
    lifecycle.graceOver.addEventListener('abort', () => this.#consumers.abandon());
    this.#stopAccepting();
    workers.stop();
    this.#consumers.stop();
    await lifecycle.drain(graceMs);
    lifecycle.resume();
    return Math.max(
      Math.floor(deadlineMs - clock.monotonicMs()),
      Math.min(this.#graceMs, MIN_FINAL_GRACE_MS),
    );
  }

  #close(): Promise<void> {
    return (this.#closed ??= this.#drainAndCloseStores());
  }

  async #drainAndCloseStores(): Promise<void> {
    const { locks, events } = this.app;
    const graceMs = (await this.#drained) ?? this.#graceMs;
    const closed = Promise.all([locks.close(graceMs), idempotencyOf(locks)?.service.close({ graceMs })]);
    await locks.runtime.lifecycle.close(graceMs);
    await unlessTimersAreFrozen(closed); // under fake timers, the drivers of Redis and MongoDB never finish closing
    this.#consumers.close();
    retireLocks(locks);
    events.end();
  }
}

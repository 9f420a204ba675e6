// Shuts the library down with its application. `DistributedLockModule` registers the provider and the modules here, and
// Nest calls their hooks:
//
// 1. Before any `onModuleDestroy` of the application: leaders stop, and give up their roles.
// 2. After every `beforeApplicationShutdown` of the application, such as the delay of Terminus: the consumers of Bull,
//    BullMQ, RabbitMQ and Kafka stop fetching, and new calls are rejected. Work that has arrived gets `shutdownGraceMs` to
//    finish, while the transports can respond and acknowledge. With `finishOnShutdown`, the HTTP server stops listening,
//    and new calls are admitted: see finishing-drain.ts.
// 3. Locks that are still held after that time count as lost, and are released. Their jobs fail, and their RabbitMQ
//    messages go back to the queue.
// 4. Calls are admitted again, for the application's other hooks and for work that closing the transports starts, such
//    as `handleDisconnect`.
// 5. Before any `onApplicationShutdown` of the application, where clients and data sources close: steps 2 and 3 run
//    again, with the grace period that is left. Calls stay rejected from then on.
// 6. The lock stores and the idempotency store close, and `LockEvents` completes.

import type { Server } from 'node:http';

import {
  Inject,
  Injectable,
  Module,
  type BeforeApplicationShutdown,
  type OnApplicationBootstrap,
  type OnApplicationShutdown,
  type OnModuleDestroy,
  type OnModuleInit,
  type Type,
} from '@nestjs/common';
import { HttpAdapterHost, ModulesContainer } from '@nestjs/core';

import { LeaderElection, LockService, systemClock, warn } from '../core/index.js';
import { Campaigns } from './boot/campaigns.js';
import { logOutages } from './errors/store-outages.js';
import { FinishingDrain } from './finishing-drain.js';
import { isUnderTest } from './framework/nest-internals.js';
import { admitDisconnects } from './gateway-disconnects.js';
import { warnOfLostLocks } from './lost-locks.js';
import { idempotencyOf, retireLocks } from './methods/app-services.js';
import { LOCK_OPTIONS, MODULE_RULES, type DistributedLockOptions } from './module-options.js';
import { LockEvents } from './providers/lock-events.js';
import { QueueWorkers } from './queue-workers.js';
import { MessageConsumers } from './transports/message-consumers.js';

/** A deploy sends these signals. They end the process at once unless it has a listener for them. */
const SIGNALS = ['SIGTERM', 'SIGINT'] as const;
/**
 * How long after the boot to wait before warning that shutdown hooks are off, because `main.ts` may still enable them.
 */
const ENABLE_HOOKS_WITHIN_MS = 10_000;
/**
 * The shutdown waits for running work twice. This is the minimum grace period of the second wait, so that disconnect
 * handlers can run even if the first wait used up `shutdownGraceMs`.
 */
const MIN_FINAL_GRACE_MS = 1_000;
const FINISH_ADVICE =
  'If nobody retries this call, as with an event listener, set finishOnShutdown: true in DistributedLockModule.forRoot().';

/**
 * Waits for running work at shutdown, releases the remaining locks, and closes the stores (steps 2 to 6 in the file
 * header). At boot, it also applies the option `campaign` and starts the warnings about locks.
 */
@Injectable()
export class LockLifecycle implements OnModuleInit, OnApplicationBootstrap {
  readonly #workers: QueueWorkers;
  readonly #consumers: MessageConsumers;
  readonly #finishing: FinishingDrain | undefined;
  readonly #modulesBooted = new Set<object>();
  readonly #modulesReached = new Set<object>();
  #graceLeftMs: number;
  #drained: Promise<void> | undefined;
  #closed: Promise<void> | undefined;

  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(LockEvents) private readonly events: LockEvents,
    @Inject(LOCK_OPTIONS) private readonly options: DistributedLockOptions,
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(Campaigns) private readonly campaigns: Campaigns,
    @Inject(HttpAdapterHost) private readonly adapterHost: HttpAdapterHost,
  ) {
    this.#graceLeftMs = options.shutdownGraceMs ?? MODULE_RULES.shutdownGraceMs.default;
    locks.lifecycle.delaysRejections = true;
    this.#finishing = options.finishOnShutdown ? new FinishingDrain(locks.clock) : undefined;
    locks.lifecycle.policy = this.#finishing;
    locks.lifecycle.rejectionAdvice = this.#finishing ? undefined : FINISH_ADVICE;
    this.#workers = new QueueWorkers(locks.lifecycle);
    this.#consumers = new MessageConsumers(modules, locks.lifecycle);
    admitDisconnects(modules, locks.lifecycle);
    locks.lifecycle.isScript = options.script ?? MODULE_RULES.script.default; // a test may have replaced the service
    campaigns.isEnabled = !options.script && (options.campaign ?? MODULE_RULES.campaign.default);
    this.#pauseRecovery(true);
    locks.events.subscribeToRare((event) => {
      if (event.type === 'own-chain-wait') warn('NESTED_CALL_WAITS', event);
    });
    warnOfLostLocks(locks);
    logOutages(locks, idempotencyOf(locks)?.service);
  }

  onModuleInit(): void {
    this.#workers.watch(this.modules);
  }

  onApplicationBootstrap(): void {
    admitDisconnects(this.modules, this.locks.lifecycle);
    this.#workers.checkHooks(this.modules, this.locks.strict);
    this.#warnWithoutHooks();
  }

  /**
   * Warns in production if shutdown hooks are not enabled. It checks once, when a lock is acquired, so a script without
   * locks gets no warning.
   */
  #warnWithoutHooks(): void {
    if (process.env['NODE_ENV'] !== 'production' || isUnderTest(this.modules)) return;
    const { clock = systemClock } = this.options;
    const bootedAtMs = clock.monotonicMs();
    const stop = this.locks.events.subscribe(({ type, template }) => {
      if (type !== 'acquired' || clock.monotonicMs() - bootedAtMs < ENABLE_HOOKS_WITHIN_MS) return;
      stop();
      if (SIGNALS.some((signal) => process.listenerCount(signal) > 0)) return;
      warn('SHUTDOWN_HOOKS_OFF', { template });
    });
  }

  /**
   * Each of the `SHUTDOWN_MODULES` calls this at bootstrap. The last call comes after all bootstrap hooks of the
   * application, and starts the recovery of unfinished calls.
   */
  recoverAfter(module: object): void {
    if (this.#modulesBooted.add(module).size === SHUTDOWN_MODULES.length)
      this.#pauseRecovery(!this.campaigns.isEnabled);
  }

  #pauseRecovery(isPaused: boolean): void {
    const sweeps = idempotencyOf(this.locks)?.service.sweeps;
    if (sweeps) sweeps.isPaused = isPaused;
  }

  /**
   * Each of the `SHUTDOWN_MODULES` calls this at shutdown. The last call starts the drain, which waits for running
   * work. The drain runs only once, although an application with microservices may call its hooks several times.
   */
  async drainAfter(module: object): Promise<void> {
    if (this.#modulesReached.add(module).size < SHUTDOWN_MODULES.length) return;
    await (this.#drained ??= this.#drain());
  }

  close(): Promise<void> {
    return (this.#closed ??= this.#close());
  }

  async #drain(): Promise<void> {
    const { clock, lifecycle } = this.locks;
    const graceMs = this.#graceLeftMs;
    const deadlineMs = clock.monotonicMs() + graceMs;
    lifecycle.graceOver.addEventListener('abort', () => this.#consumers.abandon());
    this.#finishing?.stopAccepting(this.adapterHost.httpAdapter?.getHttpServer() as Server | undefined);
    this.#workers.stop();
    this.#consumers.stop();
    await lifecycle.drain(graceMs);
    this.#graceLeftMs = Math.max(
      Math.floor(deadlineMs - clock.monotonicMs()),
      Math.min(graceMs, MIN_FINAL_GRACE_MS),
    );
    lifecycle.resume();
    await this.#consumers.awaitReplies();
  }

  async #close(): Promise<void> {
    const graceMs = this.#graceLeftMs;
    await Promise.all([this.locks.close(graceMs), idempotencyOf(this.locks)?.service.close({ graceMs })]);
    this.#consumers.close();
    retireLocks(this.locks);
    this.events.end();
  }
}

/**
 * Two modules whose hooks start the phases of the shutdown. Nest orders hooks by the distance of their module from the
 * root, ascending or descending depending on its version. With one module at each extreme, one always runs first and
 * the other last.
 */
export const SHUTDOWN_MODULES: readonly Type[] = [
  shutdownModuleAt(-Infinity, 'LockShutdownOuterModule'),
  shutdownModuleAt(Infinity, 'LockShutdownInnerModule'),
];

/** @param name what Nest logs for the module at boot */
function shutdownModuleAt(distance: number, name: string): Type {
  @Module({})
  class LockShutdownModule
    implements OnApplicationBootstrap, OnModuleDestroy, BeforeApplicationShutdown, OnApplicationShutdown
  {
    constructor(
      @Inject(LockLifecycle) private readonly lifecycle: LockLifecycle,
      @Inject(LeaderElection) private readonly elections: LeaderElection,
      @Inject(ModulesContainer) modules: ModulesContainer,
    ) {
      for (const module of modules.values())
        if (module.metatype === LockShutdownModule) module.distance = distance;
    }

    onApplicationBootstrap(): void {
      this.lifecycle.recoverAfter(this);
    }

    onModuleDestroy(): Promise<void> {
      return this.elections.close();
    }

    beforeApplicationShutdown(): Promise<void> {
      return this.lifecycle.drainAfter(this);
    }

    onApplicationShutdown(): Promise<void> {
      return this.lifecycle.close();
    }
  }
  return Object.defineProperty(LockShutdownModule, 'name', { value: name });
}

import {
  Inject,
  Injectable,
  Module,
  type BeforeApplicationShutdown,
  type OnApplicationBootstrap,
  type OnApplicationShutdown,
  type OnModuleDestroy,
  type Type,
} from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';

import { LeaderElection, LockService, systemClock } from '../core/index.js';
import { Campaigns } from './boot/campaigns.js';
import { EscapingLogger } from './framework/escaping-logger.js';
import { isUnderTest } from './framework/nest-internals.js';
import { admitDisconnects } from './gateway-disconnects.js';
import { warnOfLostLocks } from './lost-locks.js';
import { idempotencyOf, retireLocks } from './methods/app-services.js';
import { DEFAULT_SHUTDOWN_GRACE_MS, LOCK_OPTIONS, type DistributedLockOptions } from './module-options.js';
import { LockEvents } from './providers/lock-events.js';

const logger = new EscapingLogger('DistributedLock');

/** These end a process at a deploy, unless somebody listens to them. */
const SIGNALS = ['SIGTERM', 'SIGINT'] as const;
/** `main.ts` may enable the shutdown hooks after the boot. It gets this long. */
const MAIN_IS_DONE_MS = 10_000;
/** Disconnect handlers get this long even if earlier work has used up the grace period. */
const MIN_FINAL_GRACE_MS = 1_000;

/**
 * Maps the shutdown onto Nest's hooks:
 *
 * 1. Before any `onModuleDestroy`: leaders stop.
 * 2. `beforeApplicationShutdown`: running work drains while the transports can still respond. Then calls are admitted again, for other
 *    hooks and for the work that closing the transports starts.
 * 3. Before any `onApplicationShutdown`, where clients and data sources close: that work drains, and the stores close.
 */
@Injectable()
export class LockLifecycle implements OnApplicationBootstrap, BeforeApplicationShutdown {
  #graceLeftMs: number;
  #drained: Promise<void> | undefined;
  #closed: Promise<void> | undefined;

  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(LockEvents) private readonly events: LockEvents,
    @Inject(LOCK_OPTIONS) private readonly options: DistributedLockOptions,
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(Campaigns) campaigns: Campaigns,
  ) {
    this.#graceLeftMs = options.shutdownGraceMs ?? DEFAULT_SHUTDOWN_GRACE_MS;
    admitDisconnects(modules, locks.lifecycle);
    campaigns.isWanted = options.campaign ?? true;
    locks.events.subscribeToRare((event) => {
      if (event.type === 'own-chain-wait') logger.warn(`"${event.key}" waits. ${event.advice}`);
    });
    warnOfLostLocks(locks);
  }

  onApplicationBootstrap(): void {
    admitDisconnects(this.modules, this.locks.lifecycle);
    this.#warnWithoutHooks();
  }

  /** Warns if nothing will call the hook below. It looks once, when a lock is taken, so a script without locks gets no warning. */
  #warnWithoutHooks(): void {
    if (isUnderTest(this.modules)) return;
    const { clock = systemClock } = this.options;
    const bootedAtMs = clock.monotonicMs();
    const stop = this.locks.events.subscribe(({ type, template }) => {
      if (type !== 'acquired' || clock.monotonicMs() - bootedAtMs < MAIN_IS_DONE_MS) return;
      stop();
      if (SIGNALS.some((signal) => process.listenerCount(signal) > 0)) return;
      logger.warn(
        `Nothing closes this application when it gets ${SIGNALS[0]}, so a deploy cuts off running work, and its keys ` +
          `("${template}") stay taken until their ttl expires. Call app.enableShutdownHooks() in main.ts.`,
      );
    });
  }

  /** An application with microservices may call its hooks several times. */
  beforeApplicationShutdown(): Promise<void> {
    return (this.#drained ??= this.#drain());
  }

  close(): Promise<void> {
    return (this.#closed ??= this.#close());
  }

  async #drain(): Promise<void> {
    const { clock, lifecycle } = this.locks;
    const graceMs = this.#graceLeftMs;
    const deadlineMs = clock.monotonicMs() + graceMs;
    await lifecycle.drain(graceMs);
    this.#graceLeftMs = Math.max(
      Math.floor(deadlineMs - clock.monotonicMs()),
      Math.min(graceMs, MIN_FINAL_GRACE_MS),
    );
    lifecycle.resume();
  }

  async #close(): Promise<void> {
    const graceMs = this.#graceLeftMs;
    await Promise.all([this.locks.close(graceMs), idempotencyOf(this.locks)?.service.close({ graceMs })]);
    retireLocks(this.locks);
    this.events.end();
  }
}

/** Nest orders hooks by the distance of their module, and its versions differ in the direction. One of these two is always first. */
export const SHUTDOWN_MODULES: readonly Type[] = [shutdownModuleAt(-Infinity), shutdownModuleAt(Infinity)];

function shutdownModuleAt(distance: number): Type {
  @Module({})
  class LockShutdownModule implements OnModuleDestroy, OnApplicationShutdown {
    constructor(
      @Inject(LockLifecycle) private readonly lifecycle: LockLifecycle,
      @Inject(LeaderElection) private readonly elections: LeaderElection,
      @Inject(ModulesContainer) modules: ModulesContainer,
    ) {
      for (const module of modules.values())
        if (module.metatype === LockShutdownModule) module.distance = distance;
    }

    onModuleDestroy(): Promise<void> {
      return this.elections.close();
    }

    onApplicationShutdown(): Promise<void> {
      return this.lifecycle.close();
    }
  }
  return LockShutdownModule;
}

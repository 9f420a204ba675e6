// Connects the library to Nest's lifecycle hooks. `DistributedLockModule` registers the provider and the modules here.
// They start the library's parts at boot, and call the steps of shutdown-steps.ts.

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

import { LeaderElection } from '../jobs/scheduling/index.js';
import { LockService } from '../locks/index.js';
import { systemClock, warn } from '../core/index.js';
import { Campaigns } from '../jobs/nest/index.js';
import { UnguardedEntities } from '../checks/index.js';
import { logOutages, watchApplications, isUnderTest, idempotencyOf, LockEvents } from '../nest/index.js';
import { admitDisconnects } from './shutdown/gateway-disconnects.js';
import { warnOfLostLocks } from './lost-locks.js';
import { LOCK_OPTIONS, MODULE_RULES, type ModuleOptions } from './module-options.js';
import { QueueWorkers } from './shutdown/queue-workers.js';
import { Shutdown } from './shutdown-steps.js';
import { hasOtherListener } from './shutdown/termination-signal.js';

/**
 * How long after the boot to wait before warning that shutdown hooks are off, because `main.ts` may still enable them.
 */
const ENABLE_HOOKS_WITHIN_MS = 10_000;

/** At boot, applies the option `campaign`, starts the warnings about locks, and prepares the shutdown. */
@Injectable()
export class LockLifecycle implements OnModuleInit, OnApplicationBootstrap {
  readonly shutdown: Shutdown;
  readonly #workers: QueueWorkers;
  /** For each hook, the `SHUTDOWN_MODULES` in which Nest has called it. */
  readonly #reached = new Map<string, Set<object>>();

  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(LockEvents) events: LockEvents,
    @Inject(LOCK_OPTIONS) private readonly options: ModuleOptions,
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(Campaigns) private readonly campaigns: Campaigns,
    @Inject(UnguardedEntities) private readonly unguarded: UnguardedEntities,
    @Inject(HttpAdapterHost) adapterHost: HttpAdapterHost,
    @Inject(LeaderElection) elections: LeaderElection,
  ) {
    const workers = (this.#workers = new QueueWorkers(locks.runtime.lifecycle));
    this.shutdown = new Shutdown({ locks, elections, events, workers, modules, adapterHost }, options);
    watchApplications();
    admitDisconnects(modules, locks.runtime.lifecycle);
    locks.runtime.lifecycle.isScript = options.script ?? MODULE_RULES.script.default; // a test may have replaced the service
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
    if (!isUnderTest(this.modules)) this.shutdown.runAtSignal();
  }

  onApplicationBootstrap(): void {
    admitDisconnects(this.modules, this.locks.runtime.lifecycle);
    this.#workers.checkHooks(this.modules);
    this.#warnWithoutHooks();
  }

  /**
   * Process 1 ignores SIGTERM without shutdown hooks, and is killed in the end. This checks once, when a lock is
   * acquired, so a script without locks gets no warning.
   */
  #warnWithoutHooks(): void {
    if (process.pid !== 1 || isUnderTest(this.modules)) return;
    const { clock = systemClock } = this.options;
    const bootedAtMs = clock.monotonicMs();
    const stop = this.locks.events.subscribe(({ type, template }) => {
      if (type !== 'acquired' || clock.monotonicMs() - bootedAtMs < ENABLE_HOOKS_WITHIN_MS) return;
      stop();
      if (!hasOtherListener('SIGTERM')) warn('SHUTDOWN_HOOKS_OFF', { template });
    });
  }

  /** Ends the boot, checks the guards, and starts the recovery of unfinished calls. */
  afterBootstrap(): void {
    this.#workers.adoptOwnWorkers();
    this.locks.runtime.bootWait.end();
    this.unguarded.requireGuards();
    this.#pauseRecovery(!this.campaigns.isEnabled);
  }

  #pauseRecovery(isPaused: boolean): void {
    const sweeps = idempotencyOf(this.locks)?.service.sweeps;
    if (sweeps) sweeps.isPaused = isPaused;
  }

  /** True for the last of the `SHUTDOWN_MODULES` to reach this hook. It follows all such hooks of the application. */
  isLast(hook: string, module: object): boolean {
    const reached = this.#reached.getOrInsert(hook, new Set()).add(module);
    return reached.size === SHUTDOWN_MODULES.length;
  }
}

/**
 * Two modules whose hooks start the phases of the shutdown. Nest orders hooks by the distance of their module from the
 * root, ascending or descending depending on its version. From 12.8 on, it first orders them by `hooksPriority`, which
 * it sets for global modules. With one module at each extreme of both, one always runs first and the other last.
 */
export const SHUTDOWN_MODULES: readonly Type[] = [
  shutdownModuleAt(-Infinity, 'LockShutdownOuterModule'),
  shutdownModuleAt(Infinity, 'LockShutdownInnerModule'),
];

/** @param name what Nest logs for the module at boot */
function shutdownModuleAt(rank: number, name: string): Type {
  @Module({})
  class LockShutdownModule
    implements OnApplicationBootstrap, OnModuleDestroy, BeforeApplicationShutdown, OnApplicationShutdown
  {
    constructor(
      @Inject(LockLifecycle) private readonly lifecycle: LockLifecycle,
      @Inject(ModulesContainer) modules: ModulesContainer,
    ) {
      for (const module of modules.values())
        if (module.metatype === LockShutdownModule)
          Object.assign(module, { distance: rank, hooksPriority: rank });
    }

    onApplicationBootstrap(): void {
      if (this.lifecycle.isLast('bootstrap', this)) this.lifecycle.afterBootstrap();
    }

    onModuleDestroy(): Promise<void> {
      return this.lifecycle.shutdown.begin(SHUTDOWN_MODULES);
    }

    async beforeApplicationShutdown(): Promise<void> {
      if (this.lifecycle.isLast('beforeShutdown', this)) await this.lifecycle.shutdown.drain();
    }

    onApplicationShutdown(): Promise<void> {
      const { shutdown } = this.lifecycle;
      return this.lifecycle.isLast('shutdown', this) ? shutdown.close() : shutdown.finish();
    }
  }
  return Object.defineProperty(LockShutdownModule, 'name', { value: name });
}

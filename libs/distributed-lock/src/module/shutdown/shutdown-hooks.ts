// Finds the application's hooks that Nest calls before the drain, and puts the `HookBarrier` before each. shutdown.ts
// does that when a shutdown begins.

import type { ModulesContainer } from '@nestjs/core';

import { promiseOf, wrapMethod } from '../../core/index.js';
import { onlyStopsOwnCalls } from './stopping-hooks.js';
import { staticInstancesOf, unlessItThrows } from '../../nest/index.js';
import type { HookBarrier } from './hook-barrier.js';

const HOOKS = ['onModuleDestroy', 'beforeApplicationShutdown'] as const;

/** The providers of `@nestjs/schedule`, `@nestjs/terminus`, `@nestjs/graphql` and this package whose hooks close nothing that a call needs. */
const HARMLESS = new Set([
  'SchedulerOrchestrator',
  'HealthCheckExecutor',
  'GraphQLModule',
  'LockDashboardModule',
]);

type HookName = (typeof HOOKS)[number];
type Provider = Record<HookName, (...args: unknown[]) => unknown>;

export class ShutdownHooks {
  /** The `onModuleDestroy` hooks that may run ahead of their turn, and have not run yet. */
  readonly #stoppers = new Map<Provider, () => unknown>();
  /** The results of those that have run ahead. Nest gets each when it calls that hook. */
  readonly #results = new Map<Provider, Promise<unknown>>();
  readonly #undo: (() => void)[] = [];

  /** @param ownModules the classes whose hooks are the steps of the shutdown */
  constructor(
    modules: ModulesContainer,
    ownModules: readonly object[],
    private readonly barrier: HookBarrier,
  ) {
    for (const provider of staticInstancesOf(modules) as Provider[])
      for (const name of HOOKS)
        unlessItThrows(() => {
          if (typeof provider[name] !== 'function') return;
          const type = provider.constructor as { readonly name: string } | undefined;
          if (!type || !(ownModules.includes(type) || HARMLESS.has(type.name))) this.#wrap(provider, name);
        });
  }

  /** Removes the wrappers, because another application may use the same object. */
  restore(): void {
    for (const undo of this.#undo.splice(0)) undo();
  }

  #wrap(provider: Provider, name: HookName): void {
    const found = provider[name];
    const own = Object.getOwnPropertyDescriptor(provider, name);
    const isStopper = name === 'onModuleDestroy' && onlyStopsOwnCalls(provider, name);
    wrapMethod(provider, name, (_, hook, ...args) => {
      if (!isStopper) return this.#runBehindBarrier(() => hook(...args));
      this.#stoppers.delete(provider);
      return this.#results.get(provider) ?? hook(...args);
    });
    if (isStopper) this.#stoppers.set(provider, () => found.call(provider));
    this.#undo.push(() =>
      own ? Reflect.defineProperty(provider, name, own) : Reflect.deleteProperty(provider, name),
    );
  }

  /** The hooks that stop a loop run first, or the barrier would wait for that loop. */
  #runBehindBarrier(hook: () => unknown): unknown {
    if (this.barrier.isBlocking) {
      for (const [provider, stop] of this.#stoppers) {
        const result = promiseOf(stop);
        result.catch(() => undefined); // Nest gets the error later.
        this.#results.set(provider, result);
      }
      this.#stoppers.clear();
    }
    return this.barrier.run(hook);
  }
}

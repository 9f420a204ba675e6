// Finds the application's hooks that Nest calls before the drain, and puts the `HookBarrier` before each. shutdown-steps.ts
// does that when a shutdown begins.

import type { ModulesContainer } from '@nestjs/core';
import type { AnyNode } from 'acorn';

import { promiseOf, wrapMethod } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import {
  staticInstancesOf,
  unlessItThrows,
  ownValueOf,
  methodsInUse,
  nodesIn,
  pathOf,
  unwrappedBodyOf,
} from '../../nest/index.js';
import type { HookBarrier } from './hook-barrier.js';

const HOOKS = ['onModuleDestroy', 'beforeApplicationShutdown'] as const;

/** The providers of `@nestjs/schedule`, `@nestjs/terminus`, `@nestjs/graphql` and this package whose hooks close nothing that a call needs. */
const HARMLESS = new Set([
  'SchedulerOrchestrator',
  'HealthCheckExecutor',
  'GraphQLModule',
  'LockDashboardModule',
]);
/** Ends a timer, a signal or a subscription. */
const STOPS = /^(?:clear(?:Interval|Timeout)|Promise\.all(?:Settled)?|.+\.(?:abort|unsubscribe|complete))$/;
/** The name is enough here: even a service that stores its lines closes nothing. */
const LOGGING = /^(?:console|(?:this\.)?log(?:ger)?)\.(?:log|trace|debug|verbose|info|warn|error|fatal)$/;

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

/**
 * Proves from its source that a hook closes nothing. Without the proof, the hook only runs later.
 *
 * True if the provider makes calls, and its hook only sets flags, stops timers and signals, logs and waits.
 */
function onlyStopsOwnCalls(provider: object, name: string): boolean {
  const makesCalls =
    methodsInUse(provider).length > 0 ||
    Object.keys(provider).some((field) => isSourceOfCalls(ownValueOf(provider, field)));
  return makesCalls && methodClosesNothing(provider, name, []);
}

/** @param callers the provider's methods that have led here */
function methodClosesNothing(provider: object, name: string, callers: readonly string[]): boolean {
  const body = callers.includes(name) ? undefined : unwrappedBodyOf(provider, name);
  const isHarmlessMethod = (node: AnyNode): boolean => {
    const [self, method, ...rest] = (node.type === 'CallExpression' && pathOf(node.callee)) || [];
    if (self !== 'this' || method === undefined || rest.length > 0) return false;
    return methodClosesNothing(provider, method, [...callers, name]);
  };
  return body !== undefined && nodesIn(body).every((node) => closesNothing(node) || isHarmlessMethod(node));
}

function isSourceOfCalls(value: unknown): boolean {
  return value instanceof LockService || methodsInUse(Object(value) as object).length > 0;
}

function closesNothing(node: AnyNode): boolean {
  if (node.type === 'AssignmentExpression') return isFlag(node.right);
  if (node.type === 'UnaryExpression') return node.operator !== 'delete';
  if (node.type === 'VariableDeclaration') return !node.kind.endsWith('using');
  if (node.type === 'NewExpression') return pathOf(node.callee)?.join('.') === 'Error';
  if (node.type === 'TaggedTemplateExpression') return false;
  if (node.type !== 'CallExpression') return true;
  const callee = pathOf(node.callee)?.join('.') ?? '';
  return LOGGING.test(callee) || STOPS.test(callee);
}

/** Assigning anything else may take a client away. A minifier writes `!0` for `true`. */
function isFlag(node: AnyNode): boolean {
  if (node.type === 'UnaryExpression') return node.operator === '!';
  return node.type === 'Literal' && node.value !== null;
}

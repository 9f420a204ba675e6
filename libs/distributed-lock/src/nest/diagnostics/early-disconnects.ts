// Warns of a Prisma client that disconnects itself before a shutdown has drained the running calls. lifecycle.ts calls
// it at boot.

import type { ModulesContainer } from '@nestjs/core';

import { warn } from '../../core/index.js';
import { providersOf } from '../framework/nest-core.js';
import { hasMembers, unlessItThrows } from '../framework/unless-it-throws.js';
import { type Method, type MethodPlace, readMethodSource } from '../methods/method-source.js';
import { memberCall, nodesIn } from './method-syntax.js';

const HOOKS_BEFORE_DRAIN = ['onModuleDestroy', 'beforeApplicationShutdown'];

/** A provider that disconnects a client in one of its fields gets no warning, because it may be that client's only user. */
export function warnOfEarlyDisconnects(modules: ModulesContainer): void {
  for (const provider of providersOf(modules)) {
    const hook = unlessItThrows(() => earlyDisconnectOf(provider.instance as object));
    // Nest calls no hook of a request-scoped provider.
    if (!hook || !provider.isDependencyTreeStatic()) continue;
    return warn('PRISMA_CLOSES_EARLY', { client: String(provider.name), hook: String(hook.name) });
  }
}

/** It reads the hooks from the instance, because a Prisma client is a proxy that hides its prototype. */
function earlyDisconnectOf(owner: object): MethodPlace | undefined {
  if (!hasMembers(owner, '$disconnect')) return undefined;
  const hooks = HOOKS_BEFORE_DRAIN.map((name) => ({
    owner,
    name,
    method: Reflect.get(owner, name) as Method,
  }));
  return hooks.find((hook) => typeof hook.method === 'function' && disconnectsItself(hook));
}

function disconnectsItself(hook: MethodPlace): boolean {
  const source = readMethodSource(hook);
  const calls = source ? nodesIn(source.body).map(memberCall) : [];
  return calls.some(
    (call) => call?.name === '$disconnect' && ['ThisExpression', 'Super'].includes(call.object.type),
  );
}

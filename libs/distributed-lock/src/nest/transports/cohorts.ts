// Starts the handlers of one event-loop iteration back to back. Otherwise Node, the router and the body parser run between
// them, and evict the library's code from the processor's caches. request-context.ts calls it.

import type { ExecutionContext } from '@nestjs/common';

import { nextIteration, wasFakeAtImport } from '../../core/index.js';

/** The HTTP handlers that have made a locked or idempotent call. No other handler is delayed. */
const handlersWithCalls = new WeakSet<object>();
let iterationEnd: Promise<void> | undefined;

export function noteCalls(context: ExecutionContext): void {
  // A faked iteration would never end.
  if (context.getType() === 'http' && !wasFakeAtImport) handlersWithCalls.add(context.getHandler());
}

/**
 * Undefined for the first request of an iteration, so a lone request waits for nothing. The others start in their order at the
 * end of the iteration. That is before the batch of the first one is sent, so their commands leave no later.
 */
export function joinCohort(context: ExecutionContext): Promise<void> | undefined {
  if (!handlersWithCalls.has(context.getHandler())) return undefined;
  if (iterationEnd) return iterationEnd;
  iterationEnd = new Promise((resolve) => nextIteration(() => resolve((iterationEnd = undefined))));
  return undefined;
}

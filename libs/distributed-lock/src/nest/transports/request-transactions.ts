// Looks for an untracked transaction on the HTTP request of a call. `@Locked` and `@Idempotent` call it if the arguments
// and the async context have none.

import type { LockService } from '../../locks/index.js';
import { currentExecutionContext } from './request-context.js';

/** The handlers in whose requests a method has been checked. */
const checkedHandlers = new WeakMap<object, WeakSet<object>>();

/** Checks only the first call of a method in each route, because a request has many properties. */
export function checkRequestTransaction(
  decorator: '@Locked' | '@Idempotent',
  method: { readonly label: string },
  locks: LockService,
): void {
  const context = currentExecutionContext();
  if (context?.getType() !== 'http') return;
  const checked = checkedHandlers.get(method) ?? new WeakSet();
  if (checked.has(context.getHandler())) return;
  checkedHandlers.set(method, checked.add(context.getHandler()));
  locks.runtime.transactions.untracked.checkRequest(
    decorator,
    context.switchToHttp().getRequest<object>(),
    method.label,
  );
}

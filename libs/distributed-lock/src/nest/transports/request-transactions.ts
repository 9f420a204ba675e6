// Looks for an untracked transaction on the HTTP request of a call. `@Locked` and `@Idempotent` call it if the arguments
// and the async context have none.

import type { LockService } from '../../locks/index.js';
import { currentExecutionContext } from './request-context.js';

/** Checks only the first call of a method in each route, because a request has many properties. */
export function checkRequestTransaction(
  decorator: '@Locked' | '@Idempotent',
  method: { readonly label: string; checkedHandlers?: WeakSet<object> },
  locks: LockService,
): void {
  const context = currentExecutionContext();
  if (context?.getType() !== 'http') return;
  const checked = (method.checkedHandlers ??= new WeakSet());
  if (checked.has(context.getHandler())) return;
  checked.add(context.getHandler());
  locks.runtime.transactions.untracked.checkRequest(
    decorator,
    context.switchToHttp().getRequest<object>(),
    method.label,
  );
}

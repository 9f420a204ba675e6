// Validates decorated methods at boot, and prepares their handlers for Nest. `DecoratedProviders` calls it for each
// prototype and class.

import { DEFAULT_STORE, LockConfigInvalidError } from '../core/index.js';
import type { LockService } from '../locks/index.js';
import {
  sendsOwnResponse,
  isHttpHandler,
  sendsEvents,
  isGraphQlMethod,
  isMutation,
  isQuery,
  notConfigured,
  checkOnUnavailable,
  isAccepting,
  moveTokenHeaders,
  type AcceptingMethod,
  isLocked,
  type LockedMethod,
  idempotencyOf,
  FILLED_BY,
  filledParametersOf,
  positionsOf,
  type DecoratedMethod,
  decoratedMethodsOf,
  labelOf,
  addExchangeParameters,
  isIdempotent,
  type IdempotentMethod,
  provideRequestContext,
} from '../nest/index.js';
import { leadingMethodsOf } from '../jobs/nest/index.js';

/**
 * Checks the decorated methods of one prototype or class. It runs at boot, because by then all decorators have run.
 *
 * @throws {LockConfigInvalidError} a method can never work: e.g. an option does not fit the store, or nothing fills a parameter
 */
export function checkHomeObject(homeObject: object, locks: LockService): void {
  const methods = decoratedMethodsOf(homeObject);
  moveTokenHeaders(homeObject);
  for (const method of methods) checkMethod(method, locks);
  checkFilledParameters(homeObject, methods);
  provideRequestContext(homeObject);
}

function checkMethod(method: DecoratedMethod, locks: LockService): void {
  withMethodInError(method, () => {
    if (isLocked(method)) locks.checkOptions(method.options);
    if (isAccepting(method)) checkAccepting(method, locks);
    if (isIdempotent(method)) checkIdempotent(method, locks);
  });
}

/** Must wait until all providers exist, because one of them may supply the transactions. */
export function checkTransactional(homeObject: object, locks: LockService): void {
  for (const method of decoratedMethodsOf(homeObject).filter(isIdempotent))
    withMethodInError(method, () => {
      idempotencyOf(locks)?.service.checkOptions({ ...method.options, fingerprint: undefined });
      if (!locks.runtime.transactions.ambient.sharesRecordTransactions) requireManager(method);
    });
}

function withMethodInError(method: DecoratedMethod, check: () => void): void {
  try {
    check();
  } catch (cause) {
    const { message } = cause as Error;
    throw new LockConfigInvalidError(`${method.decorator} on ${method.label}: ${message}`, { cause });
  }
}

/**
 * Two methods may share a key. With different numbers of permits, one of them would be rejected whenever the other one
 * runs.
 *
 * @throws {LockConfigInvalidError} there are two such methods
 */
export function requireSamePermits(methods: readonly LockedMethod[]): void {
  const known = new Map<string, LockedMethod>();
  for (const method of methods) {
    const { store = DEFAULT_STORE, tenant, permits } = method.options;
    for (const { text, literals } of method.templates) {
      const place = JSON.stringify([store, tenant, literals]);
      const other = known.getOrInsert(place, method);
      if (other.options.permits === permits) continue;
      throw new LockConfigInvalidError(
        `@Locked on ${method.label} has ${permits ?? 'no'} permits, and on ${other.label} ${other.options.permits ?? 'none'}, for the same key ` +
          `'${text}'. Calls of one would reject those of the other. Use the same number, or give one of them another key.`,
      );
    }
  }
}

function checkAccepting(method: AcceptingMethod, locks: LockService): void {
  if (typeof method.store === 'string') locks.checkOptions({ store: method.store });
  if (method.from || isHttpHandler(method)) return;
  reject(
    'it is no HTTP handler, so the token cannot come in a header. Specify where it is: { from: (data) => data.fencingToken }.',
  );
}

function checkIdempotent(method: IdempotentMethod, locks: LockService): void {
  const app = idempotencyOf(locks);
  if (!app) throw notConfigured(method);
  checkOnUnavailable(method);
  // These stores may get their transactions later: see checkTransactional().
  const transactional =
    !['postgres', 'mysql'].includes(app.service.storeKind) && method.options.transactional;
  app.service.checkOptions({ ...method.options, fingerprint: undefined, transactional });
  if (transactional) requireManager(method);
  if (takesManager(method) && !method.options.transactional) {
    reject(
      'it has a @CurrentManager() parameter and no transaction to fill it from. Write { transactional: true }.',
    );
  }
  if (isHttpHandler(method)) return checkHttpHandler(method);
  if (!method.keyOf && isGraphQlMethod(method) && !isMutation(method) && !isQuery(method)) {
    reject(
      "only a mutation or a query takes its key from a header. Write a key: @Idempotent('payment:<input.id>').",
    );
  }
}

/**
 * A transactional method needs a manager parameter, because only writes through that manager belong to the transaction.
 */
function requireManager(method: IdempotentMethod): void {
  if (method.options.transactional && !takesManager(method)) {
    reject(
      'it is transactional and takes no manager, so its writes would not be in the transaction. Add a parameter, ' +
        '`@CurrentManager() manager?: EntityManager`, and write through it. With TypeORM, write ' +
        'manager.withRepository(this.payments).insert(…). With a FencedDatabase, the parameter gets its tx.',
    );
  }
}

function takesManager({ homeObject, name }: IdempotentMethod): boolean {
  return positionsOf(homeObject, name, '@CurrentManager').length > 0;
}

/** Checks the handler, and then makes Nest pass the request and the response to it. */
function checkHttpHandler(method: IdempotentMethod): void {
  if (sendsEvents(method)) reject('a stream of events cannot be stored and replayed. Remove @Idempotent.');
  if (sendsOwnResponse(method)) {
    reject(
      'a handler with @Res() or @Next() sends its response itself, so there is none to store. Return the body. Use ' +
        '@Res({ passthrough: true }) only for headers and status, and @Redirect() for a redirect.',
    );
  }
  addExchangeParameters(method);
}

function reject(why: string): never {
  throw new LockConfigInvalidError(why);
}

function checkFilledParameters(homeObject: object, methods: readonly DecoratedMethod[]): void {
  for (const [name, parameters] of filledParametersOf(homeObject)) {
    const decorators = methods.filter((method) => method.name === name).map(({ decorator }) => decorator);
    const isLeading = leadingMethodsOf(homeObject).some((method) => method.name === name);
    for (const { filling } of parameters) {
      if (isLeading && filling === '@CurrentLease') continue; // it gets the lease of its term
      const needed = FILLED_BY[filling];
      if (decorators.includes(needed)) continue;
      throw new LockConfigInvalidError(
        `${labelOf(homeObject, name)} has a ${filling}() parameter and no ${needed}, so nothing would fill it. Add ${needed}.`,
      );
    }
  }
}

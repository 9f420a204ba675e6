// Defines the `@Leading` decorator, which applications put on the method that a leader runs. It only records the
// method: campaigns.ts starts the election.

import 'reflect-metadata';

import { LEADER_RULES, type LeaderOptions } from '../scheduling/index.js';
import { readOptions, LockConfigInvalidError, type Lease } from '../../core/index.js';
import { injectLocks, isStaticHomeObject } from '../../nest/index.js';

/** What `@Leading(…)` returns. The method gets the lease of its term, and returns a promise that lasts as long as the term should. */
export type LeadingDecorator = <M extends (lease: Lease) => Promise<unknown>>(
  target: object,
  name: string | symbol,
  descriptor?: TypedPropertyDescriptor<M>,
) => void;

/**
 * Runs the method on one process at a time, from boot on. The term lasts as long as the method. When it ends,
 * the next process leads, or this one again.
 *
 * `lease.signal` aborts when the method should end: another process has to lead, or the application stops. If
 * it continues, its writes to guarded tables are rejected from the next term on. `lease.token` is the number
 * of the term.
 *
 * If you call the method yourself, it just runs.
 *
 * @example
 * class Prices {
 *   @ Leading('price-feed')
 *   async read({ signal }: Lease): Promise<void> {
 *     while (!signal.aborted) await feed.next({ signal });
 *   }
 * }
 *
 * @param role the key of the lock that the leader holds
 * @throws {LockConfigInvalidError} at boot: two methods have the same role, or the object is made for each request
 */
export function Leading(role: string, given: LeaderOptions = {}): LeadingDecorator {
  const options = readOptions(`@Leading('${role}')`, given, LEADER_RULES);
  return (homeObject, name) => {
    if (isStaticHomeObject(homeObject)) {
      throw new LockConfigInvalidError(
        `@Leading on ${homeObject.name}.${String(name)}: it is static, so it would never be called. Make it a method of a provider.`,
      );
    }
    const method: LeadingMethod = { name, role, options };
    Reflect.defineMetadata(LEADING_METHODS, [...leadingMethodsOf(homeObject), method], homeObject);
    injectLocks(homeObject); // so the boot fails if the application has no locks
  };
}

export interface LeadingMethod {
  readonly name: string | symbol;
  readonly role: string;
  readonly options: LeaderOptions;
}

const LEADING_METHODS = Symbol.for('nestjs-distributed-lock/leading-methods');

/** The `@Leading` methods of this prototype, without inherited ones. */
export function leadingMethodsOf(homeObject: object): readonly LeadingMethod[] {
  return (Reflect.getOwnMetadata(LEADING_METHODS, homeObject) as readonly LeadingMethod[] | undefined) ?? [];
}

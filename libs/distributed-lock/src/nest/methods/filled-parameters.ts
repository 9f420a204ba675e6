// Defines the parameter decorators `@CurrentLease()`, `@CurrentAttempt()`, `@IdempotencyKey()` and `@CurrentManager()`,
// and records their positions. `@Locked` and `@Idempotent` read the positions to fill the parameters.

import 'reflect-metadata';

import { LockConfigInvalidError } from '../../core/index.js';
import { chainOf, readMethodSource, type Method } from './method-source.js';

/**
 * Gives a `@Locked` method the lease of its call. Pass it on to another method with the same key, and that one does not wait for the lock.
 *
 * Other callers leave the parameter out. Anything that is no `Lease` is overwritten, since Nest, queues and schedulers pass arguments of
 * their own.
 *
 * @example
 * class Billing {
 *   @ Locked('invoice:<id>')
 *   async settle(id: string, @ CurrentLease() lease?: Lease): Promise<void> {
 *     await this.book(id, lease); // runs under the same lock, with the same fencing token
 *   }
 *
 *   @ Locked('invoice:<id>')
 *   async book(id: string, @ CurrentLease() lease?: Lease): Promise<void> {}
 * }
 *
 * @throws {LockConfigInvalidError} at boot: the method has no `@Locked`
 */
export function CurrentLease(): ParameterDecorator {
  return filledWith('@CurrentLease');
}

/**
 * Gives an `@Idempotent` method its attempt, for `attempt.step()` and `attempt.transaction()`. The library always fills
 * the parameter, even if a caller passes something.
 *
 * @example
 * class Payouts {
 *   @ Idempotent('payout:<id>', { recover: true })
 *   async pay(id: string, @ CurrentAttempt() attempt?: Attempt): Promise<void> {
 *     await attempt!.step('pay', { id }, (input, idempotencyKey) => bank.pay({ ...input, idempotencyKey }), {
 *       onUnknown: 'rerun',
 *       keyTtlMs: 23 * 3_600_000, // this bank keeps keys for a day
 *     });
 *   }
 * }
 *
 * @throws {LockConfigInvalidError} at boot: the method has no `@Idempotent`, or the store has no journal table
 */
export function CurrentAttempt(): ParameterDecorator {
  return filledWith('@CurrentAttempt');
}

/**
 * Gives an `@Idempotent` method the key to forward to downstream services, such as a payment provider.
 *
 * If the method runs again after a crash, the key is still the same. Two tenants never have the same one. The
 * library always fills the parameter, even if a caller passes something.
 *
 * @example
 * class Payouts {
 *   @ Idempotent('payout:<id>')
 *   async pay(id: string, @ IdempotencyKey() key?: string): Promise<void> {
 *     await fetch('https://psp.example/charges', { method: 'POST', headers: { 'Idempotency-Key': `${key}` } });
 *     await fetch('https://mail.example/mails', { method: 'POST', headers: { 'Idempotency-Key': `${key}:mail` } }); // add a word
 *   }
 * }
 *
 * @throws {LockConfigInvalidError} at boot: the method has no `@Idempotent`
 */
export function IdempotencyKey(): ParameterDecorator {
  return filledWith('@IdempotencyKey');
}

/**
 * Gives a method with `@Idempotent({ transactional: true })` the entity manager of its transaction.
 *
 * What you write through it is committed together with the result, so no retry repeats it while the record is kept.
 * Read through it too, and pass it to the services that you call.
 *
 * @example
 * class Payments {
 *   @ Idempotent('payment:<id>', { transactional: true })
 *   async book(id: string, @ CurrentManager() manager?: EntityManager): Promise<void> {
 *     await manager!.insert('payment', { id });
 *   }
 * }
 *
 * @throws {LockConfigInvalidError} at boot: the method is not transactional
 */
export function CurrentManager(): ParameterDecorator {
  return filledWith('@CurrentManager');
}

/** What the library puts into a parameter, by the name of the decorator. */
type Filling = '@CurrentLease' | '@CurrentAttempt' | '@IdempotencyKey' | '@CurrentManager';

/** The method decorator that each parameter decorator requires. */
export const FILLED_BY = {
  '@CurrentLease': '@Locked',
  '@CurrentAttempt': '@Idempotent',
  '@IdempotencyKey': '@Idempotent',
  '@CurrentManager': '@Idempotent',
} as const satisfies Record<Filling, string>;

interface FilledParameter {
  readonly index: number;
  readonly filling: Filling;
}

/** The metadata of a prototype or class that lists these parameters by method. */
const FILLED_PARAMETERS = Symbol.for('nestjs-distributed-lock/filled-parameters');

function filledWith(filling: Filling): ParameterDecorator {
  return (target, name, index) => {
    if (name === undefined) {
      throw new LockConfigInvalidError(
        `${filling}() cannot fill a parameter of a constructor. Write it before a parameter of a method with ${FILLED_BY[filling]}.`,
      );
    }
    const known = filledParametersOf(target);
    const extended = new Map(known).set(name, [...(known.get(name) ?? []), { index, filling }]);
    Reflect.defineMetadata(FILLED_PARAMETERS, extended, target);
  };
}

/**
 * The filled parameters of each method. They are known when the method's decorators run, because parameter decorators
 * run first.
 */
export function filledParametersOf(
  homeObject: object,
): ReadonlyMap<string | symbol, readonly FilledParameter[]> {
  return (
    (Reflect.getOwnMetadata(FILLED_PARAMETERS, homeObject) as
      ReadonlyMap<string | symbol, readonly FilledParameter[]> | undefined) ?? new Map()
  );
}

/** The positions of one parameter decorator in one method. */
export function positionsOf(homeObject: object, name: string | symbol, filling: Filling): readonly number[] {
  const declaredIn =
    FILLED_BY[filling] === '@Idempotent' ? declaringHomeObjectOf(homeObject, name) : homeObject;
  return (filledParametersOf(declaredIn).get(name) ?? [])
    .filter((parameter) => parameter.filling === filling)
    .map(({ index }) => index);
}

/** The metadata of an override that turns off the `@Idempotent` of a base class: the prototype with the parameters. */
const DECLARED_IN = Symbol.for('nestjs-distributed-lock/parameters-declared-in');

/** Lets the `@Idempotent` of a subclass of `exempt` fill the parameters of `base`, whose own decorator is turned off. */
export function inheritFilledParameters(exempt: object, name: string | symbol, base: object): void {
  Reflect.defineMetadata(DECLARED_IN, declaringHomeObjectOf(base, name), exempt, name);
}

/** The positions of a base class apply only if each override on the way declares nothing but `(...args)`. */
function declaringHomeObjectOf(start: object, name: string | symbol): object {
  if (!Reflect.hasMetadata(DECLARED_IN, start, name)) return start;
  for (const homeObject of chainOf(start)) {
    const base = Reflect.getOwnMetadata(DECLARED_IN, homeObject, name) as object | undefined;
    if (base) return base;
    if (filledParametersOf(homeObject).has(name)) break;
    const method = Object.getOwnPropertyDescriptor(homeObject, name)?.value as Method | undefined;
    if (method && !readMethodSource({ homeObject, name, method })?.parameters[0]?.rest) break;
  }
  return start;
}

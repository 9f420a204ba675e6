// A recovery: the library calls a method again to finish an unfinished call. A sweep creates the `Recovery`, and
// `@Idempotent` finds it in the repeated call.

import { contextChain } from '../../core/index.js';
import type { SavedCall } from './saved-call.js';

type RevivedArguments = () => readonly unknown[];

const BRAND = Symbol.for('nestjs-distributed-lock/recovery');

/**
 * Marks a method call as a recovery. A recovery may only continue an existing call, so that it never begins a payment
 * that no client has asked for. The object is passed both as a hidden last argument and through the async context,
 * because a third-party decorator may drop either.
 */
export class Recovery {
  /** Makes `instanceof Recovery` also true for instances from another installed copy of this package. */
  static [Symbol.hasInstance](value: unknown): boolean {
    return typeof value === 'object' && value !== null && BRAND in value;
  }

  readonly [BRAND] = true;
  over = false;
  /**
   * True once the recovery has reached `@Idempotent`. Stays false if an outer decorator, such as a cache, returns
   * early.
   */
  hasArrived = false;
  #obsolete: Error | undefined;
  /**
   * A private field, so that `structuredClone()` skips it. A decorator may clone the arguments, including this object,
   * to log them, and `structuredClone()` throws on a function.
   */
  #revivedArguments: RevivedArguments | undefined;

  /**
   * @param id the id of the call's record
   * @param method the name of its method in this process, where the class may have been renamed
   */
  constructor(
    readonly id: string,
    readonly call: SavedCall,
    readonly method = call.method,
  ) {}

  /**
   * A function that returns the arguments stored in the journal. The method is called with these instead of the
   * arguments that reach `@Idempotent`, because an outer decorator may have converted the latter a second time.
   */
  get revivedArguments(): RevivedArguments | undefined {
    return this.#revivedArguments;
  }

  set revivedArguments(revive: RevivedArguments | undefined) {
    this.#revivedArguments = revive;
  }

  /** The error that ends this recovery if the call has changed or finished since the sweep read it. */
  get obsolete(): Error {
    return (this.#obsolete ??= new Error('The call no longer needs this recovery.'));
  }

  isFor({ callId, args, waiting }: SavedCall): boolean {
    return callId === this.call.callId && args === this.call.args && !waiting;
  }

  enter<T>(work: () => T): T {
    return contextChain.run(this, work);
  }
}

/** What `@Idempotent` tells the service about a method with `@CurrentAttempt()`. */
export interface MethodWithSteps {
  readonly isRecoverable: boolean;
  /** Set if this call is a recovery, started by the library and not by a client. */
  readonly recovery: Recovery | undefined;
  /**
   * Returns what the journal stores to repeat the call. Called before the method runs.
   *
   * @throws {LockConfigInvalidError} the call could not be recovered
   */
  describe(): Pick<SavedCall, 'method' | 'args' | 'parameters'>;
}

// One repetition of an unfinished call by the library. The sweep creates it, and the repeated call finds it again.

import { contextChain } from '../../core/index.js';
import type { SavedCall } from './saved-call.js';

type RevivedArguments = () => readonly unknown[];

const BRAND = Symbol.for('nestjs-distributed-lock/recovery');

/**
 * Marks a call as a recovery, so that it cannot begin a payment that no client has asked for. It is passed both as a hidden
 * last argument and through the async context, because a foreign decorator may drop either.
 */
export class Recovery {
  /** Also true for instances from another copy of the package. */
  static [Symbol.hasInstance](value: unknown): boolean {
    return typeof value === 'object' && value !== null && BRAND in value;
  }

  readonly [BRAND] = true;
  over = false;
  /** False if a decorator has returned without calling the method, as a cache does. */
  hasArrived = false;
  #obsolete: Error | undefined;
  /** It is private, because a decorator may log the arguments with `structuredClone()`, which rejects functions. */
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

  /** Returns the stored arguments. The method gets these, because a decorator may have converted the passed ones a second time. */
  get revivedArguments(): RevivedArguments | undefined {
    return this.#revivedArguments;
  }

  set revivedArguments(revive: RevivedArguments | undefined) {
    this.#revivedArguments = revive;
  }

  /** Thrown if the call has moved on since the sweep saw it. */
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

/** What `@Idempotent` says about a method with `@CurrentAttempt()`. */
export interface MethodWithSteps {
  readonly isRecoverable: boolean;
  /** Set if the library repeats the call. */
  readonly recovery: Recovery | undefined;
  /**
   * Called before the method runs.
   *
   * @throws {LockConfigInvalidError} the call could not be recovered
   */
  describe(): Pick<SavedCall, 'method' | 'args' | 'parameters'>;
}

// Defines `LockInterceptor`, which applications use instead of `@Locked` when the lock must also enclose other
// interceptors.

import {
  type CallHandler,
  type ExecutionContext,
  Inject,
  mixin,
  type NestInterceptor,
  type Type,
} from '@nestjs/common';
import { from, lastValueFrom, type Observable } from 'rxjs';
import { toArray } from 'rxjs/operators';

import {
  callUserFunction,
  isList,
  type KeysInput,
  LockConfigInvalidError,
  type LockOptions,
} from '../../core/index.js';
import { LockService } from '../../locks/index.js';

/** Finds the lock keys of a request. With an empty list, the request takes no lock. Guards have run by then; pipes have not. */
type RequestKeys = (context: ExecutionContext) => KeysInput | Promise<KeysInput>;

/**
 * Locks a route or resolver together with the interceptors that follow it, such as one that opens a transaction. `@Locked` runs inside all
 * interceptors. Results are passed on after the release, so use `@Locked` for streams.
 *
 * @example
 * const locked = LockInterceptor.for((context) => `invoice:${Number(context.switchToHttp().getRequest().params.id)}`);
 * const global = new LockInterceptor(locks, (context) => (context.getHandler().name === 'close' ? 'ledger' : []));
 *
 * @throws {LockConfigInvalidError} `keysOf` is not a function, or an option is invalid
 */
export class LockInterceptor implements NestInterceptor {
  /** A class for `@UseInterceptors()` or `APP_INTERCEPTOR`. List it before the interceptors that it should enclose. */
  static for(keysOf: RequestKeys, options?: LockOptions): Type<NestInterceptor> {
    class Configured extends LockInterceptor {
      constructor(@Inject(LockService) locks: LockService) {
        super(locks, keysOf, options);
      }
    }
    return mixin(Configured);
  }

  constructor(
    private readonly locks: LockService,
    private readonly keysOf: RequestKeys,
    private readonly options: LockOptions = {},
  ) {
    if (typeof keysOf !== 'function')
      throw new LockConfigInvalidError(
        "LockInterceptor needs a function that returns the key: (context) => 'ledger'.",
      );
    locks.checkOptions(options);
  }

  async intercept(context: ExecutionContext, next: CallHandler<unknown>): Promise<Observable<unknown>> {
    const keys = await callUserFunction(this.keysOf, [context], () => [
      `The key function of the LockInterceptor of ${context.getClass().name}.${context.getHandler().name}`,
      'It gets the ExecutionContext before any pipe has run. Return [] for a request that needs no lock.',
    ]);
    if (isList(keys) && keys.length === 0) return next.handle();
    // An interceptor may emit a promise and complete before its work is done.
    const handle = async (): Promise<unknown[]> =>
      Promise.all(await lastValueFrom(next.handle().pipe(toArray())));
    return from(await this.locks.withLock(keys, this.options, handle));
  }
}

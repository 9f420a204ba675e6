// Defines the exception filter that logs a lock error and sends it through the transport of the call.
// application-filters.ts registers a subclass of it, and applications may use it directly.

import { Catch, Inject, type ArgumentsHost, type ExceptionFilter } from '@nestjs/common';
import { HttpAdapterHost } from '@nestjs/core';
import type { Observable } from 'rxjs';

import { isLockError, type LockError } from '../../core/index.js';
import { logFault, logMessageError } from '../errors/error-log.js';
import { unredacted } from '../errors/redacted-error.js';
import { transportOf } from '../transports/select-transport.js';
import { isForApplication } from './catch-all-filters.js';

/** Makes `instanceof`, which Nest uses, true for the errors of another copy of this package as well. */
abstract class AnyLockError {
  static [Symbol.hasInstance](error: unknown): boolean {
    return isLockError(error);
  }
}

/**
 * Sends the errors of this library in the form of each transport. Over HTTP, a busy lock is 423 and an unavailable store is 503.
 *
 * The module registers it for the whole application. With `filter: false` it does not, and you choose where to put it. It catches errors of
 * this library only. Their messages name keys, so they go to the log, and the caller gets a text without names.
 *
 * @example
 * class Invoices {
 *   @ Post('invoices/:id/settlement')
 *   @ UseFilters(LockExceptionFilter)
 *   async settle(@Param('id') id: string): Promise<void> {}
 * }
 */
@Catch(AnyLockError)
export class LockExceptionFilter implements ExceptionFilter<LockError> {
  constructor(@Inject(HttpAdapterHost) private readonly adapterHost: HttpAdapterHost) {}

  catch(caught: LockError, host: ArgumentsHost): Observable<never> | void {
    const error = unredacted(caught);
    const transport = transportOf(host);
    if (!transport) throw caught;
    if (host.getType() === 'rpc') logMessageError(error, host);
    else if (!isForApplication(caught)) logFault(error);
    return transport.sendError(error, host, this.adapterHost.httpAdapter);
  }
}

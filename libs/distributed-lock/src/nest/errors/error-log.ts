import type { ArgumentsHost } from '@nestjs/common';

import { WarnOnce, type LockError } from '../../core/index.js';
import { EscapingLogger } from '../framework/escaping-logger.js';
import { retryDelayMs, statusOf } from './lock-problem.js';
import { expectsReply, rmqContextOf } from './rabbitmq.js';

const logger = new EscapingLogger('DistributedLock');

/**
 * Logs an error that may not be the caller's fault, and who holds a lock that seems to be stuck. Returns whether it did.
 *
 * An invalid key is a 400, but a typo in its template has the same effect as a bad request.
 */
export function logFault(error: LockError): boolean {
  const { code, message, key = '', help } = error as LockError & { readonly help?: string | null };
  if (statusOf(error) >= 500) logger.error(message, error.stack);
  // Only a lock that is held for a long time has `help`.
  else if (help && stuckLocks.isNew(key)) logger.warn(`${message} ${help}`);
  else if (code === 'LOCK_KEY_INVALID' && invalidKeys.isNew(message)) logger.warn(message);
  else return false;
  return true;
}

const LOG_EVERY_MS = 60_000;

/** Thousands of requests may have the same problem, and the log names it once a minute. */
class LogThrottle {
  #logged: WarnOnce | undefined;
  #sinceMs = -Infinity;

  constructor(private readonly maxSubjects: number) {}

  isNew(subject: string): boolean {
    const nowMs = performance.now();
    if (!this.#logged || nowMs - this.#sinceMs >= LOG_EVERY_MS) {
      this.#logged = new WarnOnce(this.maxSubjects);
      this.#sinceMs = nowMs;
    }
    return this.#logged.isFirst(subject);
  }
}
const stuckLocks = new LogThrottle(Infinity);
/** Clients can vary these messages. */
const invalidKeys = new LogThrottle(20);

/** Everything is logged here, because an event has no caller who could be told. */
export function logMessageError(error: LockError, host: ArgumentsHost): void {
  const rmq = rmqContextOf(host);
  if (rmq && !expectsReply(rmq) && retryDelayMs(error) !== null) logger.error(`${error.message} ${LOST}`);
  else if (!logFault(error)) logger.warn(error.message);
}

const LOST =
  'The message that triggered it is lost, or gets no response. To have it redelivered, set noAck: false in the options of the transport and ' +
  '@UseInterceptors(RmqAckInterceptor) on the controller.';

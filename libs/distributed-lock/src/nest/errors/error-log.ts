// Decides which lock errors are logged, and throttles repeated ones. The exception filters and the GraphQL field
// resolvers call it.

import type { ArgumentsHost } from '@nestjs/common';

import { isLogged, readableKey, WarnOnce, type LockError } from '../../core/index.js';
import { escapingLogger } from '../framework/loggers.js';
import { explainByOutage } from './store-outages.js';
import { isServerFault, retryDelayMs } from './lock-problem.js';
import { expectsReply, rmqContextOf } from '../framework/rabbitmq-context.js';

/**
 * Logs an error that may not be the caller's fault. If a lock seems to be stuck, it logs who holds it. Returns whether
 * the error has been logged.
 *
 * An invalid key is logged although it is a 400, because its cause may be a typo in the key template.
 */
export function logFault(error: LockError): boolean {
  const { code, message, key = '', help } = error as LockError & { readonly help?: string | null };
  if (isLogged(error) || (code === 'STORE_UNAVAILABLE' && isOutageLogged(error))) return true;
  if (isServerFault(error)) escapingLogger.error(withCode(error), error.stack);
  // The error has a `help` text only if its lock has been held for a long time, so log the lock as possibly stuck.
  else if (help && stuckLocks.isNew(key)) escapingLogger.warn(`${withCode(error)} ${help}`);
  else if (code === 'LOCK_KEY_INVALID' && invalidKeys.isNew(message)) escapingLogger.warn(withCode(error));
  else return false;
  return true;
}

/**
 * True if this `STORE_UNAVAILABLE` needs no log line: the outage of its store has been logged, or the same message was
 * logged within the last minute.
 */
function isOutageLogged(error: LockError): boolean {
  return explainByOutage(error) || !unavailable.isNew(error.message.replace(/"[^"]*"|\d+/g, ''));
}

/** Formats the error for the log as `[CODE] message`. The code comes first, because the runbook is sorted by code. */
export function withCode({ code, message, key = '' }: LockError): string {
  return `[${code}] ${message.replace(`"${key}"`, () => `"${readableKey(key)}"`)}`;
}

const LOG_EVERY_MS = 60_000;

/** Lets each subject be logged once a minute, because thousands of requests may have the same problem. */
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
/** Clients can vary the message of an invalid key, so at most 20 different ones are logged per minute. */
const invalidKeys = new LogThrottle(20);
const unavailable = new LogThrottle(20);

/** Logs every lock error of a message handler, because an event has no caller that would receive the error. */
export function logMessageError(error: LockError, host: ArgumentsHost): void {
  const rmq = rmqContextOf(host);
  if (rmq && !expectsReply(rmq) && retryDelayMs(error) !== null)
    escapingLogger.error(`${withCode(error)} ${LOST}`);
  else if (!logFault(error)) escapingLogger.warn(withCode(error));
}

const LOST =
  'The message that triggered it is lost, or gets no response. To have it redelivered, set noAck: false in the options of the transport and ' +
  '@UseInterceptors(RmqAckInterceptor) on the controller.';

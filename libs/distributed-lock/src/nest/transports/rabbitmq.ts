// Defines `RmqAckInterceptor`, which applications put on RabbitMQ handlers to acknowledge, requeue or dead-letter each
// message by its outcome.

import { setImmediate as nextIteration, setTimeout as sleep } from 'node:timers/promises';

import { Injectable, type CallHandler, type ExecutionContext, type NestInterceptor } from '@nestjs/common';
import { from, lastValueFrom, type Observable } from 'rxjs';
import { finalize } from 'rxjs/operators';

import { isCoveredByRecord, isLockError, type LockError, warn } from '../../core/index.js';
import { retryDelayMs } from '../errors/lock-problem.js';
import {
  ACKNOWLEDGES,
  expectsReply,
  type RmqChannel,
  type RmqContext,
  rmqContextOf,
} from '../framework/rabbitmq-context.js';

/**
 * Acknowledges a message of RabbitMQ when its handler has ended, so that no message is lost while a lock is busy.
 *
 * Write `noAck: false` in the options of the transport.
 *
 * | the handler | the message |
 * | --- | --- |
 * | has done its work | is acknowledged |
 * | did not begin, because a lock was busy or a store was unavailable | goes back into the queue, after a pause |
 * | has failed, or was rejected and would be again | goes to the dead letters of the queue, or is dropped if there are none |
 *
 * If a process dies, another one gets its messages. So a handler may run twice, unless it has `@Idempotent`. Then the
 * message of the crashed call goes to the dead letters, unless the handler has `onCrash: 'rerun'`. So give the queue a
 * dead-letter exchange. The boot fails until you confirm that with `onCrash`, on the method or in `idempotency.defaults`.
 *
 * @example
 * class Invoices {
 *   @ EventPattern('invoice.paid')
 *   @ UseInterceptors(RmqAckInterceptor)
 *   @ Idempotent('booking:<invoice.id>', { onCrash: 'stop' }) // the queue has a dead-letter exchange
 *   @ Locked('invoice:<invoice.id>')
 *   async book(invoice: { id: string }): Promise<void> {}
 * }
 */
@Injectable()
export class RmqAckInterceptor implements NestInterceptor {
  /** @internal */
  readonly [ACKNOWLEDGES] = true;

  intercept(host: ExecutionContext, next: CallHandler<unknown>): Observable<unknown> {
    const context = rmqContextOf(host);
    if (!context) return next.handle();
    if (expectsReply(context)) return next.handle().pipe(finalize(() => settle(context, 'done')));
    const handled = Delivery.of(context).handle(next);
    handled.catch(() => undefined); // Nest has unsubscribed if another handler of the same event has failed.
    return from(handled);
  }
}

/**
 * The delivery of one event. Nest passes it to every handler of its pattern, but RabbitMQ accepts only one ack or nack,
 * so the last handler to end sends it.
 */
class Delivery {
  static readonly #known = new WeakMap<object, Delivery>();

  static of(context: RmqContext): Delivery {
    const message = context.getMessage();
    const delivery = Delivery.#known.get(message) ?? new Delivery(context);
    Delivery.#known.set(message, delivery);
    return delivery;
  }

  #running = 0;
  #hasFailed = false;
  #requeueInMs: number | null = null;
  #isSettled = false;

  private constructor(private readonly context: RmqContext) {}

  async handle(next: CallHandler<unknown>): Promise<unknown> {
    this.#running += 1;
    try {
      return await lastValueFrom(next.handle(), { defaultValue: undefined });
    } catch (error) {
      const known = isLockError(error) ? error : undefined;
      const requeueInMs = known ? requeueDelayMs(known) : null;
      if (requeueInMs !== null && !this.#isSettled) {
        this.#requeueInMs = requeueInMs;
        return undefined; // The message will be redelivered, so this is not an error.
      }
      this.#hasFailed ||= known?.outcome !== 'committed';
      throw error;
    } finally {
      this.#running -= 1;
      await nextIteration(); // Another handler may be about to begin.
      if (this.#running === 0 && !this.#isSettled) await this.#settle();
    }
  }

  /** Sends the ack or nack. It waits before a requeue, because RabbitMQ redelivers the message at once. */
  async #settle(): Promise<void> {
    this.#isSettled = true;
    if (this.#requeueInMs === null) return settle(this.context, this.#hasFailed ? 'failed' : 'done');
    const pauseMs = Math.min(Math.max(this.#requeueInMs, SHORTEST_PAUSE_MS), LONGEST_PAUSE_MS);
    await sleep(pauseMs, undefined, { ref: false });
    settle(this.context, 'not begun');
  }
}

/**
 * Also requeues an error that an idempotency record covers: the redelivery is safe, and dropping the message would lose
 * work.
 */
function requeueDelayMs(error: LockError): number | null {
  return retryDelayMs(isCoveredByRecord(error) ? { ...error, outcome: 'not-started' } : error);
}

const SHORTEST_PAUSE_MS = 100;
/**
 * During the pause the message stays unacknowledged on this consumer, which RabbitMQ allows for no more than half an
 * hour.
 */
const LONGEST_PAUSE_MS = 60_000;

function settle(context: RmqContext, ending: 'done' | 'failed' | 'not begun'): void {
  const [channel, message] = [context.getChannelRef(), context.getMessage()];
  explainDoubleAck(channel);
  try {
    if (ending === 'done') channel.ack(message);
    else channel.nack(message, false, ending === 'not begun');
  } catch (error) {
    // The connection has ended, so RabbitMQ gives the message to another consumer.
    warn('MESSAGE_NOT_ACKNOWLEDGED', { ending, reason: (error as Error).message });
  }
}

const explained = new WeakSet<RmqChannel>();

/** If a message is acknowledged twice, RabbitMQ ends the connection, and reports only "unknown delivery tag". */
function explainDoubleAck(channel: RmqChannel): void {
  if (explained.has(channel)) return;
  explained.add(channel);
  channel.once('error', (error) => {
    if (error.message.includes('unknown delivery tag'))
      warn('MESSAGE_ACKNOWLEDGED_TWICE', { reason: error.message });
    throw error; // Without this listener it would be thrown, too. Then the client connects again.
  });
}

import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';

import {
  Injectable,
  type ArgumentsHost,
  type CallHandler,
  type ExecutionContext,
  type NestInterceptor,
} from '@nestjs/common';
import { from, lastValueFrom, type Observable } from 'rxjs';
import { finalize } from 'rxjs/operators';

import { isCoveredByRecord, isLockError, type LockError } from '../../core/index.js';
import { EscapingLogger } from '../framework/escaping-logger.js';
import { retryDelayMs } from './lock-problem.js';

const logger = new EscapingLogger('DistributedLock');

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
 * If a process dies, another one gets its messages. So a handler may run twice, unless it has `@Idempotent`.
 *
 * @example
 * class Invoices {
 *   @ EventPattern('invoice.paid')
 *   @ UseInterceptors(RmqAckInterceptor)
 *   @ Idempotent('booking:<invoice.id>')
 *   @ Locked('invoice:<invoice.id>')
 *   async book(invoice: { id: string }): Promise<void> {}
 * }
 */
@Injectable()
export class RmqAckInterceptor implements NestInterceptor {
  intercept(host: ExecutionContext, next: CallHandler<unknown>): Observable<unknown> {
    const context = rmqContextOf(host);
    if (!context) return next.handle();
    if (expectsReply(context)) return next.handle().pipe(finalize(() => answer(context, 'done')));
    const handled = Delivery.of(context).handle(next);
    handled.catch(() => undefined); // Nest does not listen any more if another handler of the same event has failed.
    return from(handled);
  }
}

/** One event. Nest gives it to every handler of its pattern, but RabbitMQ takes only one answer. So the handler that ends last gives it. */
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
  #backInMs: number | null = null;
  #isAnswered = false;

  private constructor(private readonly context: RmqContext) {}

  async handle(next: CallHandler<unknown>): Promise<unknown> {
    this.#running += 1;
    try {
      return await lastValueFrom(next.handle(), { defaultValue: undefined });
    } catch (error) {
      const known = isLockError(error) ? error : undefined;
      const backInMs = known ? requeueDelayMs(known) : null;
      if (backInMs !== null && !this.#isAnswered) {
        this.#backInMs = backInMs;
        return undefined; // The message will come again, so this is no error.
      }
      this.#hasFailed ||= known?.outcome !== 'committed';
      throw error;
    } finally {
      this.#running -= 1;
      await nextTurn(); // Another handler may be about to begin.
      if (this.#running === 0 && !this.#isAnswered) await this.#answer();
    }
  }

  /** Waits before the message goes back, because the queue delivers it again at once. */
  async #answer(): Promise<void> {
    this.#isAnswered = true;
    if (this.#backInMs === null) return answer(this.context, this.#hasFailed ? 'failed' : 'done');
    const pauseMs = Math.min(Math.max(this.#backInMs, SHORTEST_PAUSE_MS), LONGEST_PAUSE_MS);
    await sleep(pauseMs, undefined, { ref: false });
    answer(this.context, 'not begun');
  }
}

/** Dropping the message would lose work that its idempotency record protects. */
function requeueDelayMs(error: LockError): number | null {
  return retryDelayMs(isCoveredByRecord(error) ? { ...error, outcome: 'not-started' } : error);
}

const SHORTEST_PAUSE_MS = 100;
/** A message that waits counts as one that this consumer is working on. And RabbitMQ waits for no more than half an hour. */
const LONGEST_PAUSE_MS = 60_000;

function answer(context: RmqContext, ending: 'done' | 'failed' | 'not begun'): void {
  const [channel, message] = [context.getChannelRef(), context.getMessage()];
  explainRefusal(channel);
  try {
    if (ending === 'done') channel.ack(message);
    else channel.nack(message, false, ending === 'not begun');
  } catch (error) {
    // The connection has ended, so RabbitMQ gives the message to another consumer.
    logger.warn(
      `RabbitMQ got no acknowledgement for a message (${ending}), and will deliver it again: ${(error as Error).message}.`,
    );
  }
}

const explained = new WeakSet<RmqChannel>();

/** If a message is answered twice, RabbitMQ ends the connection, and says only "unknown delivery tag". */
function explainRefusal(channel: RmqChannel): void {
  if (explained.has(channel)) return;
  explained.add(channel);
  channel.once('error', (error) => {
    if (error.message.includes('unknown delivery tag')) logger.error(`${error.message}. ${ANSWERED_TWICE}`);
    throw error; // Without this listener it would be thrown, too. Then the client connects again.
  });
}

const ANSWERED_TWICE =
  'A message was acknowledged twice. Set noAck: false in the options of the transport, since Nest acknowledges by default, and leave ack() ' +
  'and nack() to RmqAckInterceptor.';

/** The part of `RmqContext` of `@nestjs/microservices` that is used here. */
interface RmqContext {
  getChannelRef(): RmqChannel;
  getMessage(): { readonly content: Buffer; readonly properties: { readonly replyTo?: string } };
}

interface RmqChannel {
  ack(message: object): void;
  nack(message: object, allUpTo: boolean, requeue: boolean): void;
  once(event: 'error', listener: (error: Error) => void): void;
}

/** Undefined for every other transport. */
export function rmqContextOf(host: ArgumentsHost): RmqContext | undefined {
  if (host.getType() !== 'rpc') return undefined;
  const context = host.switchToRpc().getContext<Partial<RmqContext> | undefined>();
  return context?.getChannelRef && context.getMessage ? (context as RmqContext) : undefined;
}

/** Whether the sender waits for an answer. Then it decides itself whether to send the message again. */
export function expectsReply(context: RmqContext): boolean {
  const { content, properties } = context.getMessage();
  return properties.replyTo !== undefined && hasId(content);
}

/** Nest answers only messages with an id. Other senders may name a queue for answers and expect none. */
function hasId(content: Buffer): boolean {
  try {
    return (JSON.parse(content.toString()) as { readonly id?: unknown } | null)?.id !== undefined;
  } catch {
    return true; // The application has a serializer of its own.
  }
}

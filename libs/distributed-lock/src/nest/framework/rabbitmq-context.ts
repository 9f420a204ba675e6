// Reads the context of a RabbitMQ message, for `RmqAckInterceptor` and the error log.

import type { ArgumentsHost } from '@nestjs/common';

/** The part of `RmqContext` of `@nestjs/microservices` that is used here. */
export interface RmqContext {
  getChannelRef(): RmqChannel;
  getMessage(): { readonly content: Buffer; readonly properties: { readonly replyTo?: string } };
}

export interface RmqChannel {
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

/** Whether the sender waits for a reply. Then it decides itself whether to send the message again. */
export function expectsReply(context: RmqContext): boolean {
  const { content, properties } = context.getMessage();
  return properties.replyTo !== undefined && hasId(content);
}

/** Nest replies only to messages with an id. Other senders may name a reply queue and expect no reply. */
function hasId(content: Buffer): boolean {
  try {
    return (JSON.parse(content.toString()) as { readonly id?: unknown } | null)?.id !== undefined;
  } catch {
    return true; // The application has a serializer of its own.
  }
}

/** Marks `RmqAckInterceptor`, so that the boot checks of any copy of this package find it. */
export const ACKNOWLEDGES = Symbol.for('nestjs-distributed-lock/acknowledges');

// The `Transport` for the message handlers of `@nestjs/microservices`, except gRPC. select-transport.ts selects it.

import { throwError } from 'rxjs';

import { toMessageProblem } from '../errors/lock-problem.js';
import { toHeaders, userIn, type Transport } from './transport.js';

/** Where the contexts of `@nestjs/microservices` have their headers. */
interface MessageContext {
  /** NATS. */
  getHeaders?(): object | undefined;
  /** Kafka and RabbitMQ. */
  getMessage?():
    { readonly headers?: object; readonly properties?: { readonly headers?: object } } | undefined;
  /** MQTT 5. */
  getPacket?(): { readonly properties?: { readonly userProperties?: object } };
}

export const messages: Transport = {
  read(host) {
    const [payload, context] = host.getArgs<[unknown, MessageContext | undefined]>();
    const request = { headers: headersOf(context ?? {}), user: userIn(context), context, data: payload };
    return { request, payload, transportObjects: [context] };
  },

  sendError: (error) => throwError(() => toMessageProblem(error)),
};

function headersOf(context: MessageContext): Record<string, string> {
  const message = context.getMessage?.();
  const headers =
    context.getHeaders?.() ??
    message?.headers ??
    message?.properties?.headers ??
    context.getPacket?.().properties?.userProperties ??
    {};
  return toHeaders(
    Symbol.iterator in headers ? (headers as Iterable<[string, unknown]>) : Object.entries(headers),
  );
}

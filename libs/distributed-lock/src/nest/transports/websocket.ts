// The `Transport` for WebSocket gateways, with socket.io or `ws`. select-transport.ts selects it.

import { toMessageProblem } from '../errors/lock-problem.js';
import { userIn, type CallerRequest, type Transport } from './transport.js';

/** A socket of socket.io or `ws`. */
interface Socket {
  readonly data?: unknown;
  readonly handshake?: CallerRequest & { readonly auth?: { readonly token?: unknown } };
  readonly request?: CallerRequest;
  readonly readyState?: unknown;
  send?(text: string): void;
  emit?(event: string, payload: unknown): void;
}

export const webSocket: Transport = {
  read(host) {
    const [socket, payload, acknowledge] = host.getArgs<[Socket, unknown, unknown]>();
    const { data, handshake, request } = socket;
    const headers = { authorization: handshake?.auth?.token, ...(handshake ?? request)?.headers };
    return {
      request: { headers, user: userIn(socket, data, handshake, request), context: socket, data: payload },
      payload,
      transportObjects: typeof acknowledge === 'function' ? [socket, acknowledge] : [socket],
      // Headers belong to the connection, so they cannot identify one message.
      keyFields: Object(payload) as Record<string, unknown>,
    };
  },

  /** Emits an `exception` event, as Nest's own filter does. Throwing here would end the process. */
  sendError(error, host) {
    const socket = host.switchToWs().getClient<Socket>();
    const problem = toMessageProblem(error);
    if (typeof socket.readyState === 'number' && socket.send)
      socket.send(JSON.stringify({ event: 'exception', data: problem }));
    else socket.emit?.('exception', problem);
  },
};

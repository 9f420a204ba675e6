// The `Transport` for Express and Fastify, which select-transport.ts selects. It sends errors as problem details.

import { isLockError } from '../../core/index.js';
import { toHttpResponse } from '../errors/lock-problem.js';
import type { CallerRequest, IncomingCall, Transport } from './transport.js';

export function incomingHttpCall(request: CallerRequest & { readonly body?: unknown }): IncomingCall {
  return { request, payload: request.body, transportObjects: [] };
}

export const http: Transport = {
  read: (host) => incomingHttpCall(host.switchToHttp().getRequest<CallerRequest | undefined>() ?? {}),

  sendError(error, host, adapter) {
    const response = host.switchToHttp().getResponse<unknown>();
    // "http" is also the default type of contexts that other libraries create.
    if (typeof response !== 'object' || response === null || !adapter || !isLockError(error)) throw error;
    if (adapter.isHeadersSent(response)) {
      adapter.end(response);
      return;
    }
    const { problem, headers } = toHttpResponse(error);
    for (const [name, value] of Object.entries(headers)) adapter.setHeader(response, name, value);
    // As text, because the Express adapter warns of an object with this content type.
    adapter.reply(response, JSON.stringify(problem), problem.status);
  },
};

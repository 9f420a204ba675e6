// Notes when each HTTP request arrives. A shutdown serves the requests that arrived before it began, also those that are
// still uploading or in a guard. request-context.ts reads the time.

import { subscribe } from 'node:diagnostics_channel';

import type { ExecutionContext } from '@nestjs/common';

import { systemClock } from '../../core/index.js';

interface HttpRequest {
  /** Fastify's request wraps that of Node. */
  readonly raw?: object;
}

const arrivalsMs = new WeakMap<object, number>();
let isWatching = false;

export function watchArrivals(): void {
  if (isWatching) return;
  isWatching = true;
  subscribe('http.server.request.start', (message) => {
    arrivalsMs.set((message as { readonly request: object }).request, systemClock.monotonicMs());
  });
}

/** By the system's monotonic clock. For other transports, it is the time of this call. */
export function arrivalMsOf(host: ExecutionContext): number {
  const request =
    host.getType<string>() === 'graphql'
      ? host.getArgByIndex<{ readonly req?: HttpRequest } | undefined>(2)?.req
      : host.getArgByIndex<HttpRequest | undefined>(0);
  return (request && arrivalsMs.get(request.raw ?? request)) || systemClock.monotonicMs();
}

// Notes when each HTTP request arrives. A shutdown serves the requests that arrived before it began, also those that are
// still uploading or in a guard. request-context.ts reads the time.

import { subscribe } from 'node:diagnostics_channel';

import type { ExecutionContext } from '@nestjs/common';

import { systemClock } from '../../core/index.js';

/**
 * The key of a request's arrival time. A property costs less than a `WeakMap` entry, and every request of the process
 * gets one.
 */
const ARRIVED_AT_MS = Symbol('arrivedAtMs');

interface HttpRequest {
  [ARRIVED_AT_MS]?: number;
  /** Fastify's request wraps that of Node. */
  readonly raw?: HttpRequest;
}

let isWatching = false;

export function watchArrivals(): void {
  if (isWatching) return;
  isWatching = true;
  subscribe('http.server.request.start', (message) => {
    (message as { readonly request: HttpRequest }).request[ARRIVED_AT_MS] = systemClock.monotonicMs();
  });
}

/** When the HTTP request arrived, by the system's monotonic clock. For other transports, the current time. */
export function arrivalMsOf(host: ExecutionContext): number {
  const request =
    host.getType<string>() === 'graphql'
      ? host.getArgByIndex<{ readonly req?: HttpRequest } | undefined>(2)?.req
      : host.getArgByIndex<HttpRequest | undefined>(0);
  return (request?.raw ?? request)?.[ARRIVED_AT_MS] ?? systemClock.monotonicMs();
}

// Defines the interface that each transport adapter in this folder implements, and their shared helpers. `@Idempotent`
// reads calls through it, and the exception filters send errors.

import { inspect } from 'node:util';

import type { ArgumentsHost } from '@nestjs/common';
import type { AbstractHttpAdapter } from '@nestjs/core';
import type { Observable } from 'rxjs';

import type { LockError } from '../../core/index.js';

/** What differs between Nest's transports. Adapters recognize objects by their shape, so they import no transport package. */
export interface Transport {
  read(host: ArgumentsHost): IncomingCall;
  /** Does what an exception filter does on this transport: sends, returns or throws. */
  sendError(error: LockError, host: ArgumentsHost, http: AbstractHttpAdapter): Observable<never> | void;
}

/** One call of a handler. */
export interface IncomingCall {
  /** What the module's `caller` function receives. */
  readonly request: CallerRequest;
  /** The data as the client sent it, before pipes. */
  readonly payload: unknown;
  /** Objects of the transport that Nest may pass to the handler. They are not data. */
  readonly transportObjects: readonly unknown[];
  /** Where the client sends its key, if not in a header. */
  readonly keyFields?: Readonly<Record<string, unknown>>;
  /** Distinguishes several calls of one handler within a request. */
  readonly alias?: string | undefined;
  /** Converts the transport's own value types in a result to storable data. */
  readonly toStorable?: (result: unknown) => unknown;
}

/** The HTTP request, or an object of the same shape on other transports. */
export interface CallerRequest {
  /** Names are in lower case. */
  readonly headers?: Readonly<Record<string, unknown>> | undefined;
  readonly user?: unknown;
  /** Outside HTTP: the socket, the gRPC metadata, or Nest's context of the message or resolver. */
  readonly context?: unknown;
  /** The payload of an RPC or a message. */
  readonly data?: unknown;
}

/** Lower-case names and text values. Repeated values are joined with commas, as in HTTP. */
export function toHeaders(entries: Iterable<readonly [string, unknown]>): Record<string, string> {
  const present = [...entries].filter(([, value]) => value !== undefined && value !== null);
  return Object.fromEntries(present.map(([name, value]) => [name.toLowerCase(), textOf(value)]));
}

function textOf(value: unknown): string {
  if (Array.isArray(value)) return value.map(textOf).join(', ');
  // Brokers deliver bytes, and Nest parses Kafka headers that look like JSON.
  if (Buffer.isBuffer(value)) return value.toString();
  return typeof value === 'string' ? value : inspect(value, { depth: null });
}

/** Outside HTTP, guards have no standard place for the user. Returns the first one that is set. */
export function userIn(...holders: readonly unknown[]): unknown {
  return holders.map((holder) => (holder as CallerRequest | undefined)?.user).find(Boolean);
}

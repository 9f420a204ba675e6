// The `Transport` for gRPC handlers, which select-transport.ts selects. It reads headers from the metadata, and sends
// errors as a status with trailers.

import { throwError } from 'rxjs';

import { ERROR_TRAILERS, type LockError } from '../../core/index.js';
import { isLong } from '../../idempotency/index.js';
import { retryDelayMs, statusOf, toMessageProblem } from '../errors/lock-problem.js';
import { toHeaders, userIn, type Transport } from './transport.js';

/** The part of `Metadata` of `@grpc/grpc-js` that is used here. */
interface Metadata {
  getMap(): Record<string, unknown>;
  get(name: string): unknown[];
  set(name: string, value: string): void;
}

const STATUS = { UNKNOWN: 2, INVALID_ARGUMENT: 3, FAILED_PRECONDITION: 9, INTERNAL: 13, UNAVAILABLE: 14 };

/** Undefined on other transports. A `@GrpcStreamCall()` handler gets the call instead of payload and metadata. */
export function metadataIn([first, second]: readonly unknown[]): Metadata | undefined {
  const candidates = [second, (first as { readonly metadata?: unknown } | undefined)?.metadata];
  return (candidates as (Metadata | undefined)[]).find((one) => typeof one?.getMap === 'function');
}

export function grpc(metadata: Metadata): Transport {
  return {
    read(host) {
      const [payload, , call] = host.getArgs<unknown[]>();
      const headers = toHeaders(Object.keys(metadata.getMap()).map((name) => [name, metadata.get(name)]));
      const request = { headers, user: userIn(metadata, call), context: metadata, data: payload };
      return { request, payload, transportObjects: [metadata, call], toStorable: withPlainLongs };
    },

    sendError(error) {
      const { message, code, outcome, retryAfterMs } = toMessageProblem(error);
      const trailers = new (metadata.constructor as new () => Metadata)();
      trailers.set(ERROR_TRAILERS.code, code);
      trailers.set(ERROR_TRAILERS.outcome, outcome);
      // A negative pushback tells a client's retry policy not to retry.
      trailers.set(ERROR_TRAILERS.retryAfterMs, String(Math.ceil(retryAfterMs ?? -1)));
      return throwError(() => ({ code: grpcStatusOf(error), message, metadata: trailers }));
    },
  };
}

/** Retry policies usually list only UNAVAILABLE, so it is used exactly where a retry is safe. */
function grpcStatusOf(error: LockError): number {
  if (retryDelayMs(error) !== null) return STATUS.UNAVAILABLE;
  const status = statusOf(error);
  if (status >= 500) return status === 500 ? STATUS.INTERNAL : STATUS.UNKNOWN;
  return status === 400 ? STATUS.INVALID_ARGUMENT : STATUS.FAILED_PRECONDITION;
}

/** Replaces each `Long` with a storable `{ low, high, unsigned }`, which protobufjs encodes like the `Long` itself. */
function withPlainLongs(value: unknown, enclosing: readonly unknown[] = []): unknown {
  if (typeof value !== 'object' || value === null || enclosing.includes(value)) return value;
  if (isLong(value)) return { ...value };
  const convert = (item: unknown): unknown => withPlainLongs(item, [...enclosing, value]);
  if (Array.isArray(value)) return value.map(convert);
  if (value.constructor?.name !== 'Object') return value;
  return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, convert(item)]));
}

// Turns events into OpenTelemetry spans. `LockMetricsModule` subscribes it if the `tracer` option is set.

import { warnOfOldPeer } from '../../addresses/index.js';
import { systemClock } from '../../core/index.js';
import type { ApplicationEvent } from '../../nest/index.js';

type Attributes = Record<string, string | number | boolean>;

interface Span {
  setStatus(status: { code: number; message?: string }): void;
  end(endTime?: number): void;
}

interface SpanOptions {
  startTime?: number;
  attributes?: Attributes;
}

/** A `Tracer` of `@opentelemetry/api`. */
export interface OpenTelemetryTracer {
  startSpan(name: string, options?: SpanOptions): Span;
}

/** The tracer of the provider that the application has registered. */
export async function globalTracer(): Promise<OpenTelemetryTracer> {
  warnOfOldPeer('@opentelemetry/api');
  const { trace } = await import('@opentelemetry/api');
  return trace.getTracer('nestjs-distributed-lock');
}

/** A span that ends with an event. */
interface FinishedSpan {
  readonly name: string;
  readonly lastedMs: number;
  readonly attributes?: Attributes;
  /** The message of the error status, if the span failed. */
  readonly failure?: string;
}

/**
 * Creates a span for each wait for a lock, each hold, each rejected stale write and each step. They are children of the span that
 * was active when the lock was requested.
 */
export function traceWith(tracer: OpenTelemetryTracer): (event: ApplicationEvent) => void {
  return (event) => {
    const finished = spanOf(event);
    if (!finished) return;
    const { name, lastedMs, attributes, failure } = finished;
    const { key, template, store, tenant } = event;
    const endTime = systemClock.wallMs();
    const span = tracer.startSpan(`${name} ${template}`, {
      startTime: endTime - lastedMs,
      attributes: {
        'lock.key': key,
        'lock.store': store,
        ...(tenant ? { 'lock.tenant': tenant } : {}),
        ...attributes,
      },
    });
    if (failure) span.setStatus({ code: FAILED, message: failure });
    span.end(endTime);
  };
}

/** `SpanStatusCode.ERROR` */
const FAILED = 2;

function spanOf(event: ApplicationEvent): FinishedSpan | undefined {
  switch (event.type) {
    case 'acquired':
      return { name: 'lock.acquire', lastedMs: event.waitedMs, attributes: { 'lock.token': event.token } };
    case 'refused': {
      const { waitedMs, code, holder } = event;
      const attributes: Attributes = holder ? { 'lock.holder': holder.name } : {};
      return { name: 'lock.acquire', lastedMs: waitedMs, attributes, failure: code };
    }
    case 'gave-up':
      return { name: 'lock.acquire', lastedMs: event.waitedMs, failure: 'the caller gave up' };
    case 'released':
      return { name: 'lock.hold', lastedMs: event.heldMs, attributes: { 'lock.token': event.token } };
    case 'lease-lost': {
      const { heldMs, token, reason } = event;
      return { name: 'lock.hold', lastedMs: heldMs, attributes: { 'lock.token': token }, failure: reason };
    }
    case 'stale-write-refused':
      return {
        name: 'lock.late_write',
        lastedMs: 0,
        attributes: { 'lock.entity': event.entity },
        failure: 'refused',
      };
    case 'idempotency-step': {
      const { step, outcome, replayed, ranForMs } = event;
      const attributes = {
        'idempotency.step': step,
        'idempotency.outcome': outcome,
        'idempotency.replayed': replayed,
      };
      return {
        name: 'idempotency.step',
        lastedMs: ranForMs,
        attributes,
        failure: outcome === 'unknown' ? 'its outcome is unknown' : undefined,
      };
    }
    default:
      return undefined;
  }
}

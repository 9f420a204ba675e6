import { systemClock } from '../core/index.js';
import type { ApplicationEvent } from '../nest/index.js';

type Attributes = Record<string, string | number>;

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
  const { trace } = await import('@opentelemetry/api');
  return trace.getTracer('nestjs-distributed-lock');
}

/** What an event says of the time before it. */
interface Episode {
  readonly name: string;
  readonly lastedMs: number;
  readonly attributes?: Attributes;
  /** Why it ended badly. */
  readonly failure?: string;
}

/**
 * Makes a span of each wait for a lock, of the time that it was held, and of each refused late write. They are children of the span that was
 * active when the lock was asked for.
 */
export function traceWith(tracer: OpenTelemetryTracer): (event: ApplicationEvent) => void {
  return (event) => {
    const episode = episodeOf(event);
    if (!episode) return;
    const { name, lastedMs, attributes, failure } = episode;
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

function episodeOf(event: ApplicationEvent): Episode | undefined {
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
    default:
      return undefined;
  }
}

// The OpenTelemetry metrics backend. `LockMetricsModule` selects it if the `meter` option is set.

import { warnOfOldPeer } from '../../addresses/index.js';
import type { MetricsBackend } from './recorder.js';
import type { Labels } from './signal-shape.js';

interface InstrumentOptions {
  description?: string;
  unit?: string;
  advice?: { explicitBucketBoundaries?: number[] };
}

type Observe = (result: { observe(value: number, attributes?: Labels): void }) => void | Promise<void>;

/** A `Meter` of `@opentelemetry/api`. */
export interface OpenTelemetryMeter {
  createCounter(name: string, options?: InstrumentOptions): { add(value: number, attributes?: Labels): void };
  createHistogram(
    name: string,
    options?: InstrumentOptions,
  ): { record(value: number, attributes?: Labels): void };
  createObservableGauge(
    name: string,
    options?: InstrumentOptions,
  ): { addCallback(callback: Observe): void; removeCallback(callback: Observe): void };
}

/** The meter of the provider that the application has registered. */
export async function globalMeter(): Promise<OpenTelemetryMeter> {
  warnOfOldPeer('@opentelemetry/api');
  const { metrics } = await import('@opentelemetry/api');
  return metrics.getMeter('nestjs-distributed-lock');
}

export function openTelemetry(meter: OpenTelemetryMeter): MetricsBackend {
  return {
    record({ name, kind, help: description, unit, buckets = [] }) {
      if (kind === 'counter') {
        const counter = meter.createCounter(name, { description, unit });
        return (labels) => (value) => counter.add(value, labels);
      }
      const advice = { explicitBucketBoundaries: [...buckets] };
      const histogram = meter.createHistogram(name, { description, unit, advice });
      return (labels) => (value) => histogram.record(value, labels);
    },
    observe({ name, help: description, unit }, read) {
      const gauge = meter.createObservableGauge(name, { description, unit });
      const callback: Observe = async (result) => {
        for (const { value, labels } of await read()) result.observe(value, labels);
      };
      gauge.addCallback(callback);
      return () => gauge.removeCallback(callback);
    },
  };
}

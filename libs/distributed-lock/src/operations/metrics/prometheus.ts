// The Prometheus metrics backend, which registers the metrics with `prom-client`. `LockMetricsModule` selects it by
// default.

import { warnOfOldPeer } from '../../addresses/index.js';
import { aggregateByLabels, type Add, type MetricsBackend } from './recorder.js';
import type { Labels, Readings, Signal, StateSignal } from './signal-shape.js';
import { prometheusName } from './signals.js';

/** A `Registry` of `prom-client`. */
export interface PrometheusRegistry {
  getSingleMetric(name: string): unknown;
  registerMetric(metric: never): void;
}

/** @param given default: the global registry of `prom-client` */
export async function prometheus(given?: PrometheusRegistry): Promise<MetricsBackend> {
  warnOfOldPeer('prom-client');
  const registry = given ?? (await import('prom-client')).register;

  /** Applications in one process may share a registry, and then share its metrics too. */
  function metricOf(signal: Signal): SignalMetric {
    const known = registry.getSingleMetric(prometheusName(signal));
    if (known && typeof known === 'object' && 'readers' in known) return known as SignalMetric;
    const metric = new SignalMetric(signal);
    registry.registerMetric(metric as never);
    return metric;
  }

  return {
    record(signal) {
      const metric = metricOf(signal);
      return (labels) => metric.add(labels);
    },
    observe(signal, read) {
      const { readers } = metricOf(signal);
      readers.add(read);
      return () => void readers.delete(read);
    },
  };
}

interface Series {
  readonly labels: Labels;
  readonly inBuckets: number[];
  count: number;
  sum: number;
}

interface Sample {
  readonly metricName?: string;
  readonly labels: Readonly<Record<string, string | number>>;
  readonly value: number;
}

/**
 * A metric with the interface that a `prom-client` registry reads.
 *
 * The metric classes of `prom-client` sort and join the labels for every value. That would cost more than all other
 * work for the metric.
 */
class SignalMetric {
  /** The registry changes it if it writes the OpenMetrics format. */
  name: string;
  readonly help: string;
  readonly type: Signal['kind'];
  /** How `AggregatorRegistry` combines the values of the processes of a cluster. */
  readonly aggregator: 'sum' | 'max';
  /** For a gauge: one reader for each application. */
  readonly readers = new Set<() => Promise<Readings>>();
  readonly #series = new Map<string, Series>();

  constructor(private readonly signal: Signal) {
    this.name = prometheusName(signal);
    this.help = signal.help;
    this.type = signal.kind;
    this.aggregator = signal.kind === 'gauge' ? signal.joined : 'sum';
  }

  add(labels: Labels): Add {
    const bounds = this.#bounds;
    const id = JSON.stringify(labels);
    const series = this.#series.get(id) ?? { labels, inBuckets: bounds.map(() => 0), count: 0, sum: 0 };
    this.#series.set(id, series);
    return (value) => {
      series.count += 1;
      series.sum += value;
      let bucket = 0;
      while (value > (bounds[bucket] ?? Infinity)) bucket += 1;
      if (bucket < bounds.length) series.inBuckets[bucket] = (series.inBuckets[bucket] ?? 0) + 1;
    };
  }

  async get() {
    const { name, help, type, aggregator } = this;
    return { name, help, type, aggregator, values: await this.#samples() };
  }

  reset(): void {
    for (const series of this.#series.values()) {
      series.inBuckets.fill(0);
      series.count = series.sum = 0;
    }
  }

  get #bounds(): readonly number[] {
    return this.signal.kind === 'histogram' ? (this.signal.buckets ?? []) : [];
  }

  async #samples(): Promise<readonly Sample[]> {
    const all = [...this.#series.values()];
    if (this.type === 'gauge')
      return aggregateByLabels(
        this.signal as StateSignal,
        (await Promise.all([...this.readers].map((read) => read()))).flat(),
      );
    if (this.type === 'counter') return all.map(({ labels, sum }) => ({ labels, value: sum }));
    return all.flatMap((series) => this.#histogram(series));
  }

  #histogram({ labels, inBuckets, count, sum }: Series): Sample[] {
    const { name } = this;
    let soFar = 0;
    const buckets = this.#bounds.map((le, i) => ({
      metricName: `${name}_bucket`,
      labels: { le, ...labels },
      value: (soFar += inBuckets[i] ?? 0),
    }));
    return [
      ...buckets,
      { metricName: `${name}_bucket`, labels: { le: '+Inf', ...labels }, value: count },
      { metricName: `${name}_sum`, labels, value: sum },
      { metricName: `${name}_count`, labels, value: count },
    ];
  }
}

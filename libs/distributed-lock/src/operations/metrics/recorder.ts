// Turns events and the current lock state into the metrics of `signals.ts`, for either backend. `LockMetricsModule`
// passes each event to it.

import { WarnOnce, warn } from '../../core/index.js';
import type { ApplicationEvent } from '../../nest/index.js';
import type { KnownLock } from '../../module/index.js';
import type {
  EventSignal,
  Labels,
  LockState,
  Reading,
  Readings,
  Signal,
  StateSignal,
} from './signal-shape.js';
import { SIGNALS } from './signals.js';

/** Adds one value to a counter or a histogram. */
export type Add = (value: number) => void;

/** What the recorder needs from Prometheus or OpenTelemetry. */
export interface MetricsBackend {
  /**
   * Creates a counter or a histogram. Returns a function that takes a set of labels, and returns the function that adds
   * values to that time series. The recorder calls it once for each set of labels.
   */
  record(signal: EventSignal): (labels: Labels) => Add;
  /** Registers a gauge that calls `read` on each collection. Returns a function that unregisters it. */
  observe(signal: StateSignal, read: () => Promise<Readings>): () => void;
}

/**
 * Describes how events of one type update one metric. Each lock causes several updates, so the time series for each set
 * of labels is cached.
 */
interface Recording {
  readonly read: (event: ApplicationEvent) => Reading;
  readonly seriesOf: (event: ApplicationEvent, own?: Labels) => Add;
  /** The cached time series, indexed by key template, and by tenant if there is one. */
  readonly series: Map<string, Series[]>;
}

interface Series {
  readonly store: string;
  /** The labels that only this metric has, without the common ones such as `store` and `template`. */
  readonly own: Labels;
  readonly add: Add;
}

/** Records the metrics. If the backend throws, the first error is logged, and locks are not affected. */
export class SignalRecorder {
  readonly #recordings = new Map<string, Recording[]>();
  readonly #stops: (() => void)[] = [];
  readonly #templates = new CardinalityLimit();
  /** Jobs and the locks of their ticks have limits of their own, so that they and other locks do not displace each other. */
  readonly #jobs = new CardinalityLimit(MAX_JOBS);
  readonly #tickTemplates = new CardinalityLimit();
  readonly #tenants = new CardinalityLimit();
  readonly #warned = new WarnOnce();

  constructor(
    private readonly backend: MetricsBackend,
    state: () => LockState,
    /** The locks of `@Locked` methods. Their series start at 0 on boot, so that a dashboard does not show "no data". */
    private readonly known: readonly KnownLock[],
    hasTenants = false,
  ) {
    for (const signal of hasTenants ? SIGNALS.map(byTenant) : SIGNALS) {
      try {
        if (signal.kind === 'gauge')
          this.#stops.push(backend.observe(signal, () => this.#stateOf(signal, state())));
        else this.#prepare(signal);
      } catch (error) {
        this.#warn(error);
      }
    }
  }

  record(event: ApplicationEvent): void {
    for (const recording of this.#recordings.get(event.type) ?? []) {
      try {
        const { value, labels } = recording.read(event);
        this.#seriesOf(recording, event, labels).add(value);
      } catch (error) {
        this.#warn(error);
      }
    }
  }

  stop(): void {
    for (const stop of this.#stops) stop();
  }

  /**
   * Finds the series by comparing labels. Building a string as a lookup key would cost more than all other work here.
   */
  #seriesOf(recording: Recording, event: ApplicationEvent, own: Labels = {}): Series {
    const all = recording.series.get(subjectOf(event)) ?? this.#allSeriesOf(recording, event);
    for (const one of all) if (one.store === event.store && this.#isSame(one.own, own)) return one;
    const limited = Object.entries(own).map(([name, value]) => [name, this.#limited(name, value)]);
    const made = {
      store: event.store,
      own: Object.fromEntries(limited) as Labels,
      add: recording.seriesOf(event, own),
    };
    all.push(made);
    return made;
  }

  #allSeriesOf({ series }: Recording, { template, tenant }: ApplicationEvent): Series[] {
    const subject = subjectOf({
      template: this.#limited('template', template),
      tenant: tenant && this.#tenants.limit(tenant),
    });
    const all = series.get(subject) ?? [];
    series.set(subject, all);
    return all;
  }

  #isSame(known: Labels, own: Labels): boolean {
    for (const name in own) {
      const value = own[name];
      if (known[name] !== value && known[name] !== this.#limited(name, value)) return false;
    }
    return true;
  }

  #prepare(signal: EventSignal): void {
    const make = this.backend.record(signal);
    for (const lock of this.known) {
      for (const own of signal.known ?? []) {
        const add = make(this.#labelsOf(signal, lock, own));
        if (signal.kind === 'counter') add(0);
      }
    }
    const seriesOf: Recording['seriesOf'] = (event, own) => make(this.#labelsOf(signal, event, own));
    for (const [type, reader] of Object.entries(signal.from)) {
      const recording = { read: reader as Recording['read'], seriesOf, series: new Map() };
      this.#recordings.getOrInsert(type, []).push(recording);
    }
  }

  async #stateOf(signal: StateSignal, state: LockState): Promise<Readings> {
    const known = signal.labels.includes('template') ? this.known : [];
    const zeros = known.map((lock) => ({ value: 0, labels: { ...lock } }));
    const readings = [...zeros, ...(await signal.now(state))];
    return aggregateByLabels(
      signal,
      readings.map(({ value, labels }) => ({ value, labels: this.#labelsOf(signal, labels) })),
    );
  }

  #labelsOf(
    { labels: names }: { readonly labels: readonly string[] },
    subject: object,
    own?: Labels,
  ): Labels {
    const all = { ...subject, ...own } as Labels;
    return Object.fromEntries(names.map((name) => [name, this.#limited(name, all[name])]));
  }

  #limited(name: string, value = ''): string {
    if (name === 'tenant') return this.#tenants.limit(value);
    if (name === 'scheduled_job') return this.#jobs.limit(value);
    if (!KEY_LABELS.has(name)) return value;
    return (value.endsWith(' @ …') ? this.#tickTemplates : this.#templates).limit(value);
  }

  #warn(error: unknown): void {
    if (this.#warned.isFirst()) warn('METRICS_INCOMPLETE', {}, error);
  }
}

function subjectOf({ template, tenant }: Pick<ApplicationEvent, 'template' | 'tenant'>): string {
  return tenant ? `${tenant}\0${template}` : template;
}

/** Adds the `tenant` label to counters and histograms. Gauges get none, because only events carry the tenant. */
function byTenant(signal: Signal): Signal {
  const hasTenant = signal.kind !== 'gauge' && signal.labels.includes('template');
  return hasTenant ? { ...signal, labels: [...signal.labels, 'tenant'] } : signal;
}

/** Aggregates the readings that have the same labels into one value. */
export function aggregateByLabels({ joined: how, labels: names }: StateSignal, readings: Readings): Readings {
  const values = new Map<string, Required<Reading>>();
  for (const { value, labels } of readings) {
    const id = names.map((name) => labels[name]).join('\0');
    const before = values.get(id)?.value ?? 0;
    values.set(id, { labels, value: how === 'sum' ? before + value : Math.max(before, value) });
  }
  return [...values.values()];
}

const KEY_LABELS: ReadonlySet<string> = new Set(['template', 'held_template', 'role']);
const MAX_LABEL_VALUES = 200;
const MAX_JOBS = 1_000;
const OTHER = 'other';

/**
 * Limits the cardinality of a label: values beyond the limit become `other`. Without a limit, each key that has no
 * template would become its own `template` value, and a metrics server retains every label value for weeks.
 */
class CardinalityLimit {
  readonly #seen = new Set<string>([OTHER]);

  constructor(private readonly maxValues = MAX_LABEL_VALUES) {}

  limit(value: string): string {
    if (this.#seen.has(value)) return value;
    if (this.#seen.size >= this.maxValues) return OTHER;
    this.#seen.add(value);
    return value;
  }
}

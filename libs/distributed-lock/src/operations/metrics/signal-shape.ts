// The shape of a metric's definition, and of what it reads. signals.ts has the definitions.

import type { LeaderStatus } from '../../jobs/scheduling/index.js';
import type { LockOverview } from '../../core/index.js';
import type { OverdueCalls } from '../../idempotency/index.js';
import type { ApplicationEvent } from '../../nest/index.js';
import type { LocalJobStatus } from '../../jobs/nest/index.js';

export type Labels = Readonly<Record<string, string>>;

/** One measurement of a metric, with its labels. Durations are in seconds. */
export interface Reading {
  readonly value: number;
  /** The labels that only this metric has, without the common ones such as `store` and `template`. */
  readonly labels?: Labels;
}

export type Readings = readonly Required<Reading>[];

type EventsByType = { readonly [T in ApplicationEvent['type']]: Extract<ApplicationEvent, { type: T }> };

export interface OverdueReading {
  readonly store: string;
  /** Undefined if the store has never responded. */
  readonly calls: OverdueCalls | undefined;
  readonly isComplete: boolean;
}

/**
 * The locks that this process holds and waits for now. The locks of leader elections and scheduled jobs are omitted,
 * because they are always held or awaited.
 */
export interface LockState extends LockOverview {
  readonly roles: readonly LeaderStatus[];
  /** Reads the overdue calls from the idempotency store. Empty if the application has no such store. */
  readonly overdueCalls: () => Promise<readonly OverdueReading[]>;
  /** Reads the scheduled jobs and their recent ticks from the lock store. */
  readonly jobs: () => Promise<readonly LocalJobStatus[]>;
  /** The qualified keys of the jobs that may run for long, and fail by themselves if they hang. */
  readonly jobKeys: ReadonlySet<string>;
}

/**
 * For each event type, a function that returns the value and labels that the event adds to a metric. The labels `store`
 * and `template` are taken from the event itself.
 */
type Readers = { readonly [T in keyof EventsByType]?: (event: EventsByType[T]) => Reading };

interface Described {
  /** The name in OpenTelemetry. {@link prometheusName} derives the name in Prometheus. */
  readonly name: string;
  readonly help: string;
  readonly labels: readonly string[];
  readonly unit?: 's';
}

/** A metric that events add to: a counter, or a histogram of durations. */
export interface EventSignal extends Described {
  readonly kind: 'counter' | 'histogram';
  readonly from: Readers;
  /** Upper bounds in seconds, for a histogram. */
  readonly buckets?: readonly number[];
  /**
   * The label combinations whose series are initialized to 0 at boot, for the lock of each `@Locked` method. They do
   * not include `store` and `template`.
   */
  readonly known?: readonly Labels[];
}

/** A gauge of the current state. It is computed whenever the metrics are collected. */
export interface StateSignal extends Described {
  readonly kind: 'gauge';
  /**
   * Returns the gauge's current values. Depending on the metric, there is one for each lock, each group of waiting
   * calls, each leader role or each job, or one for the idempotency store.
   */
  readonly now: (state: LockState) => Readings | Promise<Readings>;
  /** How readings with the same labels are aggregated. */
  readonly joined: 'sum' | 'max';
}

export type Signal = EventSignal | StateSignal;

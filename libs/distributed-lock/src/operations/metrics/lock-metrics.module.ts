// The Nest module that applications import for metrics and traces. It selects the backend, and subscribes the recorder
// to the library's events.

import { Inject, Module, type DynamicModule, type OnApplicationShutdown } from '@nestjs/common';

import { readOptions, LockConfigInvalidError } from '../../core/index.js';
import type { IdempotencyService } from '../../idempotency/index.js';
import { isTick, keysOfLimitedJobs, LeaderElection } from '../../jobs/scheduling/index.js';
import { LockService } from '../../locks/index.js';
import { DecoratedProviders } from '../../module/index.js';
import { idempotencyOf, LockEvents } from '../../nest/index.js';
import { ScheduledJobs } from '../../jobs/nest/index.js';
import { gaugeReader } from './gauge-reader.js';
import { globalMeter, openTelemetry, type OpenTelemetryMeter } from './open-telemetry.js';
import { prometheus, type PrometheusRegistry } from './prometheus.js';
import { SignalRecorder, type MetricsBackend } from './recorder.js';
import type { LockState, OverdueReading } from './signal-shape.js';
import { globalTracer, traceWith, type OpenTelemetryTracer } from './traces.js';

/** Where the metrics go. Without options: to the default registry of `prom-client`. */
export interface LockMetricsOptions {
  /** The `Registry` of `prom-client` that gets the metrics. Default: its global `register`. */
  readonly registry?: PrometheusRegistry;
  /**
   * Sends metrics to OpenTelemetry instead of Prometheus.
   *
   * Pass a meter from `metrics.getMeter(name)`, or `'global'` for the global provider. Start the OpenTelemetry SDK
   * before Nest.
   */
  readonly meter?: OpenTelemetryMeter | 'global';
  /**
   * Creates OpenTelemetry spans for lock waits, lock holds and steps.
   *
   * Pass a tracer from `trace.getTracer(name)`, or `'global'` for the global provider. Default: no spans.
   */
  readonly tracer?: OpenTelemetryTracer | 'global';
  /**
   * Adds a `tenant` label to the counters and histograms that have a `template` label (the key template).
   *
   * docs/reference/metrics.md lists the labels of each metric. Each tenant adds time series, so tenants beyond about
   * 200 share the value `other`. Default false.
   */
  readonly tenants?: boolean;
}

const RECORDER = Symbol.for('nestjs-distributed-lock/metrics');

/**
 * Records metrics for locks, guarded writes and idempotent calls. Import it once, beside
 * `DistributedLockModule.forRoot()`.
 *
 * It adds no route: the metrics appear on the application's existing `/metrics` endpoint.
 *
 * @example
 * // in the imports of the root module
 * LockMetricsModule.forRoot();
 */
@Module({})
export class LockMetricsModule implements OnApplicationShutdown {
  constructor(@Inject(RECORDER) private readonly recorder: SignalRecorder) {}

  /** @throws {LockConfigInvalidError} at boot, when `prom-client` or `@opentelemetry/api` is needed and not installed */
  static forRoot(given: LockMetricsOptions = {}): DynamicModule {
    const options = readOptions('LockMetricsModule', given, {
      registry: 'any',
      meter: ['global'],
      tracer: ['global'],
      tenants: 'flag',
    });
    const recorder = {
      provide: RECORDER,
      inject: [LockService, LockEvents, DecoratedProviders, LeaderElection, ScheduledJobs],
      useFactory: async (
        locks: LockService,
        events: LockEvents,
        { knownLocks }: DecoratedProviders,
        elections: LeaderElection,
        scheduledJobs: ScheduledJobs,
      ) => {
        const idempotency = idempotencyOf(locks)?.service;
        const overdueCalls = idempotency ? overdueCallsOf(idempotency, locks) : () => Promise.resolve([]);
        const jobs = gaugeReader('jobs', locks, () => scheduledJobs.listLocal());
        const state = (): LockState => ({ ...stateOf(locks, elections), overdueCalls, jobs });
        const made = new SignalRecorder(await backendFor(options), state, knownLocks, options.tenants);
        events.subscribe((event) => made.record(event));
        const { tracer } = options;
        if (tracer) events.subscribe(traceWith(tracer === 'global' ? await globalTracer() : tracer));
        return made;
      },
    };
    return { module: LockMetricsModule, providers: [recorder] };
  }

  onApplicationShutdown(): void {
    this.recorder.stop();
  }
}

function stateOf(locks: LockService, { roles }: LeaderElection): Omit<LockState, 'overdueCalls' | 'jobs'> {
  const { held, waiting } = locks.overview();
  // A scheduled run holds its tick while it waits for the previous run. The key of a tick begins with that of its job.
  const ticks = held.filter(({ key }) => isTick(key));
  const isOfTick = (key: string): boolean => ticks.some((tick) => tick.key.startsWith(`${key} `));
  const isOrdinary = ({ key }: { readonly key: string }): boolean =>
    !isTick(key) && !roles.some(({ role }) => role === key);
  return {
    held: held.filter(isOrdinary),
    waiting: waiting.filter((one) => isOrdinary(one) && !isOfTick(one.key)),
    roles,
    jobKeys: keysOfLimitedJobs(),
  };
}

async function backendFor({ registry, meter }: LockMetricsOptions): Promise<MetricsBackend> {
  if (registry && meter)
    throw new LockConfigInvalidError('LockMetricsModule takes a registry or a meter, not both.');
  const [wanted, backend] = meter
    ? ([
        '@opentelemetry/api',
        async () => openTelemetry(meter === 'global' ? await globalMeter() : meter),
      ] as const)
    : (['prom-client', () => prometheus(registry)] as const);
  try {
    return await backend();
  } catch (cause) {
    throw new LockConfigInvalidError(
      `LockMetricsModule needs the package ${wanted}. Run: npm install ${wanted}`,
      {
        cause,
      },
    );
  }
}

/**
 * Reads the number and age of unfinished calls when the metrics are collected. An application without steps reads the
 * journal only at the first collection.
 */
function overdueCallsOf(
  { inspector, storeKind: store }: IdempotencyService,
  locks: LockService,
): LockState['overdueCalls'] {
  let probe: Promise<void> | undefined;
  const read = async (): Promise<OverdueReading[]> => {
    await (probe ??= inspector.lookForSteps());
    const { incomplete, ...calls } = await inspector.overdue();
    return [{ store, calls, isComplete: incomplete === undefined }];
  };
  return gaugeReader('overdue calls', locks, read, ([earlier]) => [
    { store, calls: earlier?.calls, isComplete: false },
  ]);
}

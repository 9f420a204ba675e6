export { LockMetricsModule, type LockMetricsOptions } from './lock-metrics.module.js';
export type { OpenTelemetryMeter } from './open-telemetry.js';
export type { PrometheusRegistry } from './prometheus.js';
export type { OpenTelemetryTracer } from './traces.js';

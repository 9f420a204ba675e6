import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { Test } from '@nestjs/testing';
import { PrometheusExporter } from '@opentelemetry/exporter-prometheus';
import { MeterProvider } from '@opentelemetry/sdk-metrics';
import { DistributedLockModule } from 'nestjs-distributed-lock';
import { LockMetricsModule, type OpenTelemetryMeter } from 'nestjs-distributed-lock/metrics';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { freePort } from '../../support/servers/free-port.js';
import { describeWithServers, PrometheusServer } from '../../support/servers/index.js';

const ALERTS = join(REPOSITORY, 'docs/public/alerts.yml');
const DASHBOARD = join(REPOSITORY, 'docs/public/grafana-dashboard.json');

/** Gives each instrument one sample when the module creates it, because the exporter omits empty ones. */
function sampled(meter: OpenTelemetryMeter): OpenTelemetryMeter {
  const tap = <T>(instrument: T, sample: (it: T) => void) => (sample(instrument), instrument);
  return {
    createCounter: (...args) => tap(meter.createCounter(...args), (it) => it.add(1)),
    createHistogram: (...args) => tap(meter.createHistogram(...args), (it) => it.record(1)),
    createObservableGauge: (...args) =>
      tap(meter.createObservableGauge(...args), (it) => it.addCallback((result) => result.observe(1_000))),
  };
}

describeWithServers(['prometheus'], "OpenTelemetry's Prometheus exporter", () => {
  const opened = new Opened();

  it('provides the series of every dashboard panel and alert', async () => {
    const port = await freePort();
    const provider = new MeterProvider({ readers: [new PrometheusExporter({ host: '127.0.0.1', port })] });
    opened.atEnd(() => provider.shutdown());
    const imports = [
      DistributedLockModule.forRoot({ store: 'memory:' }),
      LockMetricsModule.forRoot({ meter: sampled(provider.getMeter('billing')) }),
    ];
    const app = await (await Test.createTestingModule({ imports }).compile()).init();
    opened.atEnd(() => app.close());
    const prometheus = opened.server(
      await PrometheusServer.start({ target: `127.0.0.1:${port}`, rules: ALERTS }),
    );
    await eventually(async () =>
      expect(await prometheus.query('ALERTS{alertname=~"LockHeldTooLong|CallUnfinished"}')).toHaveLength(2),
    );

    const { panels } = JSON.parse(readFileSync(DASHBOARD, 'utf8')) as {
      panels: { targets: [{ expr: string }] }[];
    };
    const names =
      readFileSync(ALERTS, 'utf8').match(
        /\b(?:distributed_lock|fence|idempotency|leader_election)_(?:\w|\(_seconds\)\?)+/g,
      ) ?? [];
    expect(names.length).toBeGreaterThan(7);
    // With @Idempotent above @Locked, an outage shows only in the second one.
    expect(names).toEqual(
      expect.arrayContaining(['distributed_lock_store_errors_total', 'idempotency_store_errors_total']),
    );
    const empty: string[] = [];
    for (const query of [
      ...panels.map(({ targets }) => targets[0].expr),
      ...names.map((name) => `{__name__=~"${name}"}`),
    ])
      if ((await prometheus.query(query)).length === 0) empty.push(query);
    expect(empty).toEqual([]);
  });
});

// node scripts/metrics.mjs [--write]: compares docs/metrics.md and the dashboard with the signals in the code, or writes them.
import { readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { runInNewContext } from 'node:vm';
import ts from 'typescript';

const REPOSITORY = dirname(import.meta.dirname);
export const METRICS_PAGE = join(REPOSITORY, 'docs/metrics.md');
export const DASHBOARD = join(REPOSITORY, 'docs/public/grafana-dashboard.json');

/** @typedef {import('../libs/distributed-lock/src/metrics/signals.js').Signal} Signal */

/** The list imports nothing but types, so it runs without the rest of the library. */
const code = ts.transpile(
  readFileSync(join(REPOSITORY, 'libs/distributed-lock/src/metrics/signals.ts'), 'utf8'),
  { module: ts.ModuleKind.CommonJS, target: ts.ScriptTarget.ES2022 },
);
const list = /** @type {typeof import('../libs/distributed-lock/src/metrics/signals.js')} */ ({});
runInNewContext(code, { exports: list });
const { SIGNALS, prometheusName } = list;

export const METRIC_NAMES = SIGNALS.map(prometheusName);

const HEAD = `# Metrics

[Monitoring](monitoring.md#metrics-and-alerts) shows how to turn the metrics on, and has the alerts and a Grafana dashboard.

These are the names in Prometheus. In OpenTelemetry, they have dots, and no \`_seconds\` or \`_total\`: \`distributed_lock.acquire.duration\`.

The label \`template\` is the key as you write it in the code, such as \`invoice:<id>\`. There are at most 200 different ones, and all others are
counted as \`other\`. Methods with \`@Locked\` are in the metrics from the start, with 0.
`;

/** @returns {string} */
export function metricsPage() {
  const entries = SIGNALS.map((signal) => {
    const labels = signal.labels.map((label) => `\`${label}\``).join(', ');
    return `- **\`${prometheusName(signal)}\`** (${signal.kind}; ${labels}): ${signal.help}`;
  });
  return `${HEAD}\n${entries.join('\n')}\n`;
}

/** @returns {string} one panel for each signal, in the order of the list */
export function dashboard() {
  const datasource = { type: 'prometheus', uid: '${datasource}' };
  const panels = SIGNALS.map((signal, i) => ({
    id: i + 1,
    type: 'timeseries',
    title: titleOf(signal),
    description: signal.help,
    datasource,
    gridPos: { x: (i % 3) * 8, y: Math.floor(i / 3) * 8, w: 8, h: 8 },
    fieldConfig: { defaults: { unit: signal.unit ?? 'short', min: 0 }, overrides: [] },
    targets: [{ refId: 'A', datasource, expr: queryOf(signal), legendFormat: legendOf(signal) }],
  }));
  const source = { name: 'datasource', label: 'Prometheus', type: 'datasource', query: 'prometheus' };
  const board = {
    title: 'Locks',
    uid: 'nestjs-distributed-lock',
    schemaVersion: 39,
    refresh: '30s',
    time: { from: 'now-3h', to: 'now' },
    templating: { list: [source] },
    panels,
  };
  return `${JSON.stringify(board, null, 2)}\n`;
}

/** @param {Signal} signal */
function titleOf({ name, kind }) {
  const words = name.replace('distributed_lock.', '').replace(/[._]/g, ' ');
  const title = words.charAt(0).toUpperCase() + words.slice(1);
  if (kind === 'histogram') return `${title} (99 % are shorter)`;
  return kind === 'counter' ? `${title}, in five minutes` : title;
}

/** @param {Signal} signal */
function queryOf(signal) {
  const name = prometheusName(signal);
  const labels = signal.labels.join(', ');
  if (signal.kind === 'histogram')
    return `histogram_quantile(0.99, sum by (le, ${labels}) (${inFiveMinutes(selector(`${name}_bucket`))}))`;
  if (signal.kind === 'counter') return `sum by (${labels}) (${inFiveMinutes(selector(name))})`;
  const { joined } = /** @type {import('../libs/distributed-lock/src/metrics/signals.js').StateSignal} */ (
    signal
  );
  return `${joined} by (${labels}) (${selector(name)})`;
}

/**
 * OpenTelemetry's JavaScript exporter omits the unit from metric names.
 *
 * @param {string} name
 */
const selector = (name) =>
  name.includes('_seconds') ? `{__name__=~"${name.replace('_seconds', '(_seconds)?')}"}` : name;

/**
 * Most series begin with their first event. `increase()` does not see that one, because there was no 0 before it.
 *
 * @param {string} series
 */
const inFiveMinutes = (series) => `${series} unless ${series} offset 5m or increase(${series}[5m])`;

/** @param {Signal} signal */
const legendOf = ({ labels }) => labels.map((label) => `{{${label}}}`).join(' ');

if (process.argv[1] === import.meta.filename) {
  const files = [
    [METRICS_PAGE, metricsPage()],
    [DASHBOARD, dashboard()],
  ];
  for (const [file = '', text = ''] of files) {
    if (process.argv.includes('--write')) writeFileSync(file, text);
    else if (text !== readFileSync(file, 'utf8')) {
      console.error('The signals have changed. To write the page anew: node scripts/metrics.mjs --write');
      process.exitCode = 1;
    }
  }
}

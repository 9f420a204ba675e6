// Makes docs/reference/metrics.md and the Grafana dashboard from the signals in the code.
import type { Signal, StateSignal } from '../../libs/distributed-lock/src/operations/metrics/signal-shape.js';
import { prometheusName, SIGNALS } from '../../libs/distributed-lock/src/operations/metrics/signals.js';

export const METRIC_NAMES = SIGNALS.map(prometheusName);

const HEAD = `# Metrics

[Monitoring](../production/monitoring.md) shows how to turn the metrics on. The help text of each has further details and advice. These are the names in Prometheus. For the name in OpenTelemetry, drop \`_seconds\` and \`_total\`. Then replace the underscore with a dot before \`duration\`, and after the prefix: \`distributed_lock\`, \`leader_election\`, \`fence\` or \`idempotency\`. Examples are \`distributed_lock.leases_lost\` and \`distributed_lock.acquire.duration\`.

The label \`template\` is the key as you write it in the code, such as \`invoice:<id>\`. A key that you pass as a plain string is cut at its first colon: \`invoice:…\`. Each process reports about 200 different templates, and counts further ones as \`other\`. So put ids after the first colon.

The label \`role\` is the name in \`@Leading(role)\`. In the two \`leases_lost\` metrics, \`reason\` is one of the [reasons for a lost lock](../production/runbook.md#lost-locks).

Many series appear only with their first event, which \`increase()\` misses. To alert on a counter \`x\`, write \`increase(x[10m]) > 0 or x > 0 unless max_over_time(x[1d] offset 10m)\`, as the [supplied alert rules](../public/alerts.yml) do.
`;

export function metricsPage(): string {
  const entries = SIGNALS.map((signal) => {
    const labels = signal.labels.map((label) => `\`${label}\``).join(', ');
    return `- **\`${prometheusName(signal)}\`** (${signal.kind}; ${labels}): ${summaryOf(signal)}`;
  });
  return `${HEAD}\n${entries.join('\n')}\n`;
}

/** The first sentence of the help text, and those that name the values of a label, which stand in quotes. */
function summaryOf({ help, kind }: Signal): string {
  const sentences = help.split(/(?<=\.) (?=[A-Z])/);
  const isShared = kind === 'gauge' && help.includes('aggregate with max');
  return (
    sentences.filter((sentence, i) => i === 0 || /"[\w-]+"/.test(sentence)).join(' ') +
    (isShared ? ' Aggregate it with max.' : '')
  );
}

/** One panel for each signal, in the order of the list. */
export function dashboard(): string {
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

function titleOf({ name, kind }: Signal): string {
  const words = name.replace('distributed_lock.', '').replace(/[._]/g, ' ');
  const title = words.charAt(0).toUpperCase() + words.slice(1);
  if (name.endsWith('_timestamp')) return title.replace(/timestamp$/, 'age');
  if (kind === 'histogram') return `${title} (99 % are shorter)`;
  return kind === 'counter' ? `${title}, in five minutes` : title;
}

function queryOf(signal: Signal): string {
  const name = prometheusName(signal);
  const labels = signal.labels.join(', ');
  if (signal.kind === 'histogram')
    return `histogram_quantile(0.99, sum by (le, ${labels}) (${inFiveMinutes(selector(`${name}_bucket`))}))`;
  if (signal.kind === 'counter') return `sum by (${labels}) (${inFiveMinutes(selector(name))})`;
  const { joined } = signal as StateSignal;
  const value = `${joined} by (${labels}) (${selector(name)})`;
  return signal.name.endsWith('_timestamp') ? `time() - ${value}` : value;
}

/** OpenTelemetry's JavaScript exporter omits the unit from metric names. */
const selector = (name: string): string =>
  name.includes('_seconds') ? `{__name__=~"${name.replace('_seconds', '(_seconds)?')}"}` : name;

/** Most series begin with their first event. `increase()` does not see that one, because there was no 0 before it. */
const inFiveMinutes = (series: string): string =>
  `${series} unless ${series} offset 5m or increase(${series}[5m])`;

const legendOf = ({ labels }: Signal): string => labels.map((label) => `{{${label}}}`).join(' ');

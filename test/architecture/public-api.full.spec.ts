import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { DASHBOARD, dashboard, METRIC_NAMES, METRICS_PAGE, metricsPage } from '../../scripts/metrics.mjs';
import { OPTIONS_PAGE, optionsPage } from '../../scripts/options.mjs';
import { PUBLIC_API, publicApi } from '../../scripts/public-api.mjs';
import { namesWithoutExample } from './docstring-examples.js';
import { REPOSITORY } from './repository-files.js';

describe('the entry points', () => {
  it('export the names of docs/public-api.txt and no others (write it with: node scripts/public-api.mjs --write)', () => {
    expect(publicApi()).toBe(readFileSync(PUBLIC_API, 'utf8'));
  }, 120_000);

  it('have an example in the docstring of each function, class and constant', () => {
    expect(namesWithoutExample()).toEqual([]);
  }, 120_000);
});

describe('the page of options', () => {
  it('shows the type of each option, with the values of a mode spelled out', () => {
    const page = optionsPage();
    expect(page.match(/^- \*\*`\w+`\*\*(?! \(`).*/gm)).toBeNull();
    expect(page).toContain("- **`mode`** (`'enforce' | 'observe'`): ");
    expect(page).toContain('- **`locks`** (`LockService`, required): ');
  });

  it('says what the code says, about every option (write it with: node scripts/options.mjs --write)', () => {
    expect(optionsPage()).toBe(readFileSync(OPTIONS_PAGE, 'utf8'));
  }, 120_000);
});

describe('the page of metrics', () => {
  it('and the dashboard show the signals of the code (write them with: node scripts/metrics.mjs --write)', () => {
    expect(metricsPage()).toBe(readFileSync(METRICS_PAGE, 'utf8'));
    expect(dashboard()).toBe(readFileSync(DASHBOARD, 'utf8'));
  });

  it('comes with alerts for metrics that there are', () => {
    const alerts = readFileSync(join(REPOSITORY, 'docs/public/alerts.yml'), 'utf8');
    const named =
      alerts.replaceAll('(_seconds)?', '_seconds').match(/\b(?:distributed_lock|fence|idempotency)_\w+/g) ??
      [];
    expect(named.length).toBeGreaterThan(5);
    const known = METRIC_NAMES.flatMap((name) => [name, `${name}_bucket`, `${name}_count`]);
    expect(named.filter((name) => !known.includes(name))).toEqual([]);
  });
});

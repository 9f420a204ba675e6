// Lists all generated files. main.ts writes them, and the specs in test/architecture compare them with the repository.
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { publicApi } from '../public-api.mjs';
import { apiPage } from './api.js';
import { diagrams } from './diagrams.mjs';
import { errorRows } from './errors.js';
import { eventsPage } from './events.js';
import { dashboard, metricsPage } from './metrics.js';
import { optionsPage } from './options.mjs';
import { versionRows, versionsSource } from './versions.js';
import { warningsPage } from './warnings.js';

export const REPOSITORY = dirname(dirname(import.meta.dirname));

/** The text of each file, by its path in the repository. */
type Files = Readonly<Record<string, string>>;

export const GENERATORS: Readonly<Record<string, () => Files>> = {
  options: () => ({ 'docs/reference/options.md': optionsPage() }),
  api: () => ({ 'docs/public-api.txt': publicApi(), 'docs/reference/api.md': apiPage() }),
  events: () => ({ 'docs/reference/events.md': eventsPage() }),
  warnings: () => ({ 'docs/reference/warnings.md': warningsPage() }),
  errors: () => withTable('docs/reference/errors.md', 'errors', errorRows()),
  metrics: () => ({
    'docs/reference/metrics.md': metricsPage(),
    'docs/public/grafana-dashboard.json': dashboard(),
  }),
  diagrams,
  versions: () => ({
    ...withTable('docs/reference/versioning.md', 'versions', versionRows()),
    'libs/distributed-lock/src/warnings/tested-versions.ts': versionsSource(),
  }),
};

/** A hand-written page, with a table between its comments `<!-- name -->` and `<!-- end of name -->`. */
function withTable(path: string, name: string, [head = [], ...rows]: readonly string[][]): Files {
  const page = readFileSync(join(REPOSITORY, path), 'utf8');
  const place = new RegExp(`(?<=<!-- ${name} -->\n).*(?=<!-- end of ${name} -->)`, 's');
  if (!place.test(page)) throw new Error(`${path} has no place for the table of ${name}.`);
  const lines = [head, head.map(() => '-'), ...rows].map((cells) => `| ${cells.join(' | ')} |\n`);
  return { [path]: page.replace(place, () => `\n<!-- prettier-ignore -->\n${lines.join('')}\n`) };
}

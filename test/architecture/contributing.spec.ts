import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

import { pathsBelow, REPOSITORY } from './repository-files.js';

describe('the table of source folders in CONTRIBUTING.md', () => {
  const text = readFileSync(join(REPOSITORY, 'CONTRIBUTING.md'), 'utf8');
  const rows = [...text.matchAll(/^\|([^|]+)\| `npm test -- ([^`]+)`/gm)];

  it('has a row for each folder', () => {
    const entries = readdirSync(join(REPOSITORY, 'libs/distributed-lock/src'), { withFileTypes: true });
    const folders = entries.filter((entry) => entry.isDirectory()).map(({ name }) => `\`${name}/\``);
    expect(folders.filter((folder) => !rows.some(([, first]) => first?.includes(folder)))).toEqual([]);
  });

  it('has only patterns that select a spec', () => {
    const specs = ['libs', 'test', 'simulation']
      .flatMap(pathsBelow)
      .filter((path) => /(?<!\.full)\.spec\.ts$/.test(path));
    const patterns = rows.flatMap(([, , all = '']) => all.split(' '));
    expect(patterns.filter((pattern) => !specs.some((spec) => spec.includes(pattern)))).toEqual([]);
  });
});

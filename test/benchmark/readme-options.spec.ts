import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { inspect } from 'node:util';

import { README_OPTIONS } from '../../bench/setup/readme-options.mjs';
import { REPOSITORY } from '../architecture/repository-files.js';

it('measures the options that the README recommends', () => {
  const readme = readFileSync(join(REPOSITORY, 'README.md'), 'utf8');
  const [, options = ''] = /DistributedLockModule\.forRoot\(\{\n([^]*?)\}\)/.exec(readme) ?? [];
  expect(options.match(/(?<=^\+? +)(?!store|namespace)\w+: [^,]+/gm)).toEqual(
    Object.entries(README_OPTIONS).map(([name, value]) => `${name}: ${inspect(value)}`),
  );
});

import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

import { REPOSITORY } from '../architecture/repository-files.js';
import { PLANTED_MISTAKES } from './mistakes.js';

it.each(PLANTED_MISTAKES)(
  '"$name" matches its source once, and names a spec of every CI run',
  ({ file, instead, spec }) => {
    const source = readFileSync(join(REPOSITORY, 'libs/distributed-lock/src', file), 'utf8');
    expect(source.split(instead).length - 1).toBe(1);
    expect(spec).not.toContain('.full.');
    expect(existsSync(join(REPOSITORY, spec))).toBe(true);
  },
);

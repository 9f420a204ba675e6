import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

import { MISTAKES } from '../../simulation/mistakes.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { PLANTED_MISTAKES } from './mistakes.js';

const matchesIn = (file: string, text: string) =>
  readFileSync(join(REPOSITORY, 'libs/distributed-lock/src', file), 'utf8').split(text).length - 1;

it.each(PLANTED_MISTAKES)(
  '"$name" matches its source once, and names a spec of every CI run',
  ({ file, instead, spec }) => {
    expect(matchesIn(file, instead)).toBe(1);
    expect(spec).not.toContain('.full.');
    expect(existsSync(join(REPOSITORY, spec))).toBe(true);
  },
);

it.each(MISTAKES)('the simulated mistake against "$rule" matches its source once', ({ file, instead }) => {
  expect(matchesIn(file, instead)).toBe(1);
});

import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

/** The renewal loop of 0.1 called these on a lease. They were visible in its types, and no program could call them safely. */
const INTERNAL = /^\. Lease(\.|: )renewal/;

const namesIn = (report: string) =>
  report
    .trim()
    .split('\n')
    .flatMap((line) => {
      const [path, names = ''] = line.split(': ');
      return names.split(' ').map((name) => `${path}: ${name}`);
    });

let present: Set<string>;
beforeAll(() => {
  const script = join(import.meta.dirname, '../../scripts/api-surface.mjs');
  present = new Set(namesIn(execFileSync(process.execPath, [script], { encoding: 'utf8' })));
});

it('has every export, member, argument, option and value of each release', () => {
  const released = namesIn(readFileSync(join(import.meta.dirname, 'api.txt'), 'utf8'));
  expect(released).toContain(". OnBusy: 'skip'");
  const isKept = (name: string) => present.has(name) || present.has(name.replace(/'.*'$/, '<string>'));
  expect(released.filter((name) => !isKept(name) && !INTERNAL.test(name))).toEqual([]);
});

// node scripts/test-times.mjs: runs each command in CONTRIBUTING.md's table of source folders, and writes its duration
// into the table. Run it on an idle machine.
import { spawnSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { format, resolveConfig } from 'prettier';
import { REPOSITORY, say } from './prepare.mjs';

const FILE = join(REPOSITORY, 'CONTRIBUTING.md');
/** Captures a row up to its last cell, and the arguments of its command. */
const ROW = /^(\|[^|\n]+\| `npm (test -- [^`]+)` *\|)[^|\n]*\|$/gm;

const text = readFileSync(FILE, 'utf8').replace(ROW, (_, start, args) => `${start} ${durationOf(args)} |`);
writeFileSync(FILE, await format(text, { ...(await resolveConfig(FILE)), filepath: FILE }));

/** @param {string} args */
function durationOf(args) {
  const startedMs = performance.now();
  const { status } = spawnSync('npm', args.split(' '), { cwd: REPOSITORY, stdio: 'ignore' });
  const seconds = (performance.now() - startedMs) / 1_000;
  say(`${status === 0 ? 'ok    ' : 'FAILED'} npm ${args} (${seconds.toFixed(0)} s)`);
  if (status !== 0) process.exitCode = 1;
  return seconds < 90 ? `${Math.ceil(seconds / 5) * 5} s` : `${Math.round(seconds / 30) / 2} min`;
}

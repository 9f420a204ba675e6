// Describes the hardware and the versions of a run. `run.mjs` stores that with the results.
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { availableParallelism, cpus } from 'node:os';
import { join } from 'node:path';

import { locate } from '../../test/support/servers/binaries.mjs';
import { CPUS } from './processes.mjs';

const SERVERS = {
  Redis: ['redis', 'redis-server'],
  PostgreSQL: ['postgres', 'postgres'],
};

/** @returns {string} */
export function describeMachine() {
  const servers = Object.entries(SERVERS).flatMap(([name, [kind, program]]) => {
    const folder = locate(kind)?.folder;
    if (!folder) return [];
    const output = execFileSync(join(folder, program), ['--version'], { encoding: 'utf8' });
    return `${name} ${/\d+\.[\d.]+/.exec(output)[0]}`;
  });
  const { version } = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8'));
  return (
    `Version ${version}, measured on ${new Date().toISOString().slice(0, 10)}: ${availableParallelism()} CPUs (${cpus()[0].model.trim()}), ` +
    `Node.js ${process.versions.node}, ${servers.join(', ')}.${CPUS ? '' : ' Programs were not pinned to CPUs.'}`
  );
}

// A private MariaDB for one benchmark: own port, own folder, gone afterwards.
import { spawnSync } from 'node:child_process';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { createConnection } from 'mysql2/promise';

import { adviceFor, locate } from '../../test/support/servers/binaries.mjs';
import { CPUS, spawnOn } from './processes.mjs';
import { freePort } from './redis-server.mjs';

/** @returns {Promise<{ url: string, pid: number, stop(): Promise<void> }>} */
export async function startMariaDb() {
  const binaries = locate('mariadb');
  if (!binaries) throw new Error(adviceFor('mariadb'));
  const port = await freePort();
  const folder = mkdtempSync(join(tmpdir(), 'lock-bench-'));
  const base = dirname(binaries.folder);
  const share = ['mysql', 'mariadb'].map((name) => join(base, 'share', name)).find(existsSync);
  const program = join(binaries.folder, 'mariadbd');
  // It needs no system tables, because it checks no grants.
  const args = [
    '--no-defaults',
    `--basedir=${base}`,
    `--lc-messages-dir=${share}`,
    `--datadir=${folder}`,
    `--socket=${join(folder, 'socket')}`,
    '--skip-grant-tables',
    ...(process.getuid() === 0 ? ['--user=root'] : []),
  ];
  const env = { PATH: process.env.PATH, LD_LIBRARY_PATH: binaries.libraries.join(':') };
  spawnSync(program, [...args, '--bootstrap'], { env, input: 'CREATE DATABASE app;\n' });
  const listening = [...args, '--bind-address=127.0.0.1', `--port=${port}`];
  const server = spawnOn(CPUS?.server ?? null, program, listening, { env, stdio: 'ignore' });
  const gone = new Promise((resolve) => server.once('exit', resolve));
  const url = `mysql://root@127.0.0.1:${port}/app`;
  while (!(await responds(url))) {
    if (server.exitCode !== null) throw new Error('mariadbd did not start.');
    await sleep(50);
  }
  return {
    url,
    pid: server.pid,
    async stop() {
      server.kill('SIGKILL');
      await gone;
      rmSync(folder, { recursive: true, force: true });
    },
  };
}

/** @param {string} url @returns {Promise<boolean>} */
function responds(url) {
  return createConnection(url).then(
    (connection) => connection.end().then(() => true),
    () => false,
  );
}

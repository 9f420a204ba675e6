// A private MySQL with its default settings, for one benchmark.
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir, userInfo } from 'node:os';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import mysql from 'mysql2/promise';

import { adviceFor, launch, locate } from '../../test/support/servers/binaries.mjs';
import { CPUS, spawnOn } from './processes.mjs';
import { freePort } from './redis-server.mjs';

/** @returns {Promise<{ url: string, stop(): Promise<void> }>} */
export async function startMySql() {
  const binaries = locate('mysql');
  if (!binaries) throw new Error(adviceFor('mysql'));
  const port = await freePort();
  const folder = mkdtempSync(join(tmpdir(), 'lock-bench-'));
  const { file, before, environment } = launch(binaries, 'mysqld');
  const args = [
    ...before,
    '--no-defaults',
    `--user=${userInfo().username}`,
    `--basedir=${dirname(binaries.folder)}`,
    `--datadir=${join(folder, 'data')}`,
    `--socket=${join(folder, 'socket')}`,
    `--lc-messages-dir=${join(dirname(binaries.folder), 'share/mysql')}`,
    `--plugin-dir=${join(dirname(binaries.folder), 'lib/mysql/plugin')}`,
    '--secure-file-priv=NULL',
    '--bind-address=127.0.0.1',
    '--mysqlx=0',
  ];
  const options = { stdio: 'ignore', env: { PATH: process.env.PATH, ...environment } };
  spawnSync(file, [...args, '--initialize-insecure'], options);
  const server = spawnOn(CPUS?.server ?? null, file, [...args, `--port=${port}`], options);
  const gone = once(server, 'exit');
  const url = `mysql://root@127.0.0.1:${port}`;
  let admin;
  while (!(admin = await mysql.createConnection(url).catch(() => sleep(100))))
    if (server.exitCode !== null) throw new Error('mysqld did not start.');
  await admin.query('CREATE DATABASE bench').finally(() => admin.end());
  return {
    url: `${url}/bench`,
    async stop() {
      server.kill('SIGKILL');
      await gone;
      rmSync(folder, { recursive: true, force: true });
    },
  };
}

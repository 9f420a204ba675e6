// A private PostgreSQL for one benchmark: own port, own folder, gone afterwards.
import { spawnSync } from 'node:child_process';
import { chownSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import pg from 'pg';

import { adviceFor, locate } from '../../test/support/servers/binaries.mjs';
import { cpuMsOf, CPUS, spawnOn } from './processes.mjs';
import { freePort } from './redis-server.mjs';

export async function startPostgres() {
  const binaries = locate('postgres');
  if (!binaries) throw new Error(adviceFor('postgres'));
  const port = await freePort();
  const folder = mkdtempSync(join(tmpdir(), 'lock-bench-'));
  const data = join(folder, 'data');
  const libraries = binaries.libraries.join(':');
  const options = {
    ...unprivileged(folder),
    cwd: folder,
    stdio: 'ignore',
    env: { PATH: process.env.PATH, LC_ALL: 'C', ...(libraries && { LD_LIBRARY_PATH: libraries }) },
  };
  const settings = ['listen_addresses=127.0.0.1', 'unix_socket_directories=', 'max_connections=200'];
  const init = ['-D', data, '--username=postgres', '--auth=trust', '--no-sync'];
  spawnSync(join(binaries.folder, 'initdb'), init, options);
  const args = ['-D', data, '-p', String(port), ...settings.flatMap((setting) => ['-c', setting])];
  const server = spawnOn(CPUS?.server ?? null, join(binaries.folder, 'postgres'), args, options);
  const gone = new Promise((resolve) => server.once('exit', resolve));
  const url = `postgres://postgres@127.0.0.1:${port}/postgres`;
  await Promise.race([
    untilResponding(url),
    gone.then(() => Promise.reject(new Error('postgres did not start.'))),
  ]);
  return {
    url,
    pid: server.pid,
    cpuMs: () => cpuMsOf(server.pid),
    /** @param {string} name @returns {Promise<string>} its URL */
    async createDatabase(name) {
      const client = new pg.Client(url);
      await client.connect();
      await client.query(`CREATE DATABASE ${name}`).finally(() => client.end());
      return url.replace(/postgres$/, name);
    },
    async stop() {
      server.kill('SIGINT'); // ends sessions at once
      await gone;
      rmSync(folder, { recursive: true, force: true });
    },
  };
}

async function untilResponding(url) {
  for (;;) {
    const client = new pg.Client(url);
    const up = await client.connect().then(
      () => true,
      () => false,
    );
    await client.end().catch(() => undefined);
    if (up) return;
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

/** PostgreSQL refuses to run as root: some other user of this machine, then. */
function unprivileged(folder) {
  if (process.getuid() !== 0) return {};
  const users = readFileSync('/etc/passwd', 'utf8').split('\n');
  const [, , uid, gid] = users.find((line) => /^(?:postgres|nobody):/.test(line)).split(':');
  chownSync(folder, Number(uid), Number(gid));
  return { uid: Number(uid), gid: Number(gid) };
}

// A private MariaDB for one benchmark, with the default durability.
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { adviceFor, locate } from '../../test/support/servers/binaries.mjs';
import { unprivileged } from './postgres-server.mjs';
import { CPUS, spawnOn } from './processes.mjs';
import { untilListening, freePort } from './redis-server.mjs';

/** @returns {Promise<{ url: string, stop: () => Promise<void> }>} */
export async function startMariaDb() {
  const binaries = locate('mariadb');
  if (!binaries) throw new Error(adviceFor('mariadb'));
  const port = await freePort();
  const folder = mkdtempSync(join(tmpdir(), 'lock-bench-'));
  const options = { ...unprivileged(folder), cwd: folder, stdio: 'ignore' };
  const files = ['--no-defaults', `--datadir=${join(folder, 'data')}`, `--tmpdir=${folder}`];
  execFileSync(
    'mariadb-install-db',
    [...files, '--auth-root-authentication-method=normal', '--skip-test-db'],
    options,
  );
  const address = [`--port=${port}`, '--bind-address=127.0.0.1', `--socket=${join(folder, 'socket')}`];
  const settings = ['--character-set-server=utf8mb4', '--innodb-monitor-enable=trx_rw_commits'];
  const server = spawnOn(
    CPUS?.server ?? null,
    join(binaries.folder, 'mariadbd'),
    [...files, ...address, ...settings],
    options,
  );
  const gone = once(server, 'exit');
  await Promise.race([
    untilListening(port),
    gone.then(() => Promise.reject(new Error('mariadbd did not start.'))),
  ]);
  return {
    url: `mysql://root@127.0.0.1:${port}/mysql`,
    async stop() {
      server.kill('SIGKILL');
      await gone;
      rmSync(folder, { recursive: true, force: true });
    },
  };
}

// A private Redis for one benchmark: own port, own folder, gone afterwards.
import { mkdtempSync, rmSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { adviceFor, locate } from '../../test/support/servers/binaries.mjs';
import { cpuMsOf, CPUS, spawnOn } from './processes.mjs';

export async function startRedis({ appendOnly = 'no' } = {}) {
  const binaries = locate('redis');
  if (!binaries) throw new Error(adviceFor('redis'));
  const port = await freePort();
  const folder = mkdtempSync(join(tmpdir(), 'lock-bench-'));
  const args = [
    '--port',
    port,
    '--bind',
    '127.0.0.1',
    '--dir',
    folder,
    '--save',
    '',
    '--appendonly',
    appendOnly,
  ];
  const env = { PATH: process.env.PATH, LD_LIBRARY_PATH: binaries.libraries.join(':') };
  const program = join(binaries.folder, 'redis-server');
  const server = spawnOn(CPUS?.server ?? null, program, args.map(String), { env, stdio: 'ignore' });
  const gone = new Promise((resolve, reject) => server.once('exit', resolve).once('error', reject));
  await Promise.race([untilListening(port), gone]);
  return {
    port,
    url: `redis://127.0.0.1:${port}`,
    cpuMs: () => cpuMsOf(server.pid),
    async stop() {
      server.kill();
      await gone;
      rmSync(folder, { recursive: true, force: true });
    },
  };
}

async function untilListening(port) {
  for (;;) {
    const open = await new Promise((resolve) => {
      const socket = connect(port, '127.0.0.1', () => resolve(true)).once('error', () => resolve(false));
      socket.once('connect', () => socket.destroy());
    });
    if (open) return;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

export function freePort() {
  return new Promise((resolve) => {
    const server = createServer().listen(0, '127.0.0.1', () => {
      const { port } = server.address();
      server.close(() => resolve(port));
    });
  });
}

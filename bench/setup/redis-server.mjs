// A private Redis for one benchmark: own port, own folder, gone afterwards.
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';

import { cpuMsOf, CPUS, spawnOn } from './processes.mjs';

export async function startRedis() {
  const port = await freePort();
  const folder = mkdtempSync(join(tmpdir(), 'lock-bench-'));
  const args = ['--port', port, '--bind', '127.0.0.1', '--dir', folder, '--save', '', '--appendonly', 'no'];
  const server = spawnOn(CPUS?.server ?? null, 'redis-server', args.map(String), { stdio: 'ignore' });
  const gone = new Promise((resolve, reject) => {
    server.once('exit', resolve);
    server.once('error', () =>
      reject(new Error('redis-server was not found; install it, or put it on the PATH.')),
    );
  });
  await Promise.race([untilListening(port), gone]);
  return {
    port,
    cpuMs: () => cpuMsOf(server.pid),
    async stop() {
      server.kill();
      await gone;
      rmSync(folder, { recursive: true, force: true });
    },
  };
}

/**
 * Counts the commands that clients send. Calls inside a script are not on the wire, and do not count.
 *
 * @param {number} port @returns {Promise<() => Promise<number>>} a function that stops counting
 */
export async function countCommands(port) {
  const socket = connect(port, '127.0.0.1');
  socket.write('MONITOR\r\n');
  const lines = createInterface({ input: socket });
  await once(lines, 'line'); // its OK
  let commands = 0;
  lines.on('line', (line) => (commands += / \[\d+ [\d.]+:\d+\] /.test(line) ? 1 : 0));
  return async () => {
    socket.write('QUIT\r\n'); // the server first sends the lines that it has buffered
    await once(lines, 'close');
    return commands;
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

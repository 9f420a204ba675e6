import { once } from 'node:events';
import { appendFileSync } from 'node:fs';
import { connect } from 'node:net';
import { join } from 'node:path';
import { startServer, type TestServer } from './private-server.js';

export type RedisServer = TestServer;

interface RedisServerOptions {
  /** Writes every command to a file before it responds, so that data survives `kill()`. Default: memory only. */
  readonly appendOnly?: boolean;
  /** Reads its persistence from a file that starts empty, so that `CONFIG REWRITE` outlives a restart. */
  readonly hasConfigFile?: boolean;
  /** More of its settings, as on its command line. */
  readonly settings?: readonly string[];
}

/** A Redis server of your own; `stop()` it when done. */
export function startRedis(options: RedisServerOptions = {}): Promise<RedisServer> {
  return startServer({
    kind: 'redis',
    url: (host, port) => `redis://${host}:${port}`,
    command: ({ folder, port }) => ({ program: 'redis-server', args: redisArguments(folder, port, options) }),
    checkReady: ping,
  });
}

function redisArguments(
  folder: string,
  port: number,
  { appendOnly = false, hasConfigFile = false, settings = [] }: RedisServerOptions,
): string[] {
  // Without fsync the write still reaches the operating system before the response: it outlives SIGKILL.
  const persistence = appendOnly ? ['--appendonly', 'yes', '--appendfsync', 'no'] : ['--appendonly', 'no'];
  const address = ['--bind', '127.0.0.1', '--port', String(port)];
  const common = [...address, '--dir', folder, '--daemonize', 'no', '--save', ''];
  if (!hasConfigFile) return [...common, ...persistence, ...settings];
  const file = join(folder, 'redis.conf');
  appendFileSync(file, '');
  return [file, ...common, ...settings];
}

/** Rejects unless whoever listens there responds as Redis does. */
export async function ping(host: string, port: number): Promise<void> {
  const socket = connect(port, host);
  try {
    socket.write('PING\r\n');
    const [response] = (await once(socket, 'data', { signal: AbortSignal.timeout(1_000) })) as [Buffer];
    if (!response.toString().startsWith('+PONG')) throw new Error(response.toString());
  } finally {
    socket.destroy();
  }
}

import { Redis } from 'ioredis';

const TIMEOUT_MS = 5_000;

/** Sends one command to one server, on a connection of its own. @throws if it rejects the command, or does not respond */
export async function redisCommand(port: number, ...command: [string, ...string[]]): Promise<unknown> {
  const client = new Redis(port, '127.0.0.1', {
    lazyConnect: true,
    retryStrategy: () => null,
    connectTimeout: TIMEOUT_MS,
    commandTimeout: TIMEOUT_MS,
    enableReadyCheck: false,
  });
  client.on('error', () => undefined); // the command rejects as well
  try {
    const [name, ...args] = command;
    return await client.call(name, ...args);
  } finally {
    client.disconnect();
  }
}

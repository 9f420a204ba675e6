import { once } from 'node:events';
import { connect, createServer, type Server, type Socket } from 'node:net';

import { systemClock } from '../runtime/clock.js';
import { onResponseTimeout, withinTime } from '../runtime/wait.js';

const LIMIT_MS = 20;

/** In this phase of the event loop, nothing is read any more before timers run. */
function inLastPhase<T>(work: () => T): Promise<T> {
  return new Promise((resolve) => setImmediate(() => resolve(work())));
}

function keepBusy(): void {
  for (const endMs = performance.now() + LIMIT_MS * 3; performance.now() < endMs;);
}

describe('a response that arrives while the event loop is blocked', () => {
  let server: Server;
  let serverSocket: Socket;
  let clientSocket: Socket;

  beforeEach(async () => {
    server = createServer((socket) => (serverSocket = socket)).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const { port } = server.address() as { port: number };
    clientSocket = connect(port, '127.0.0.1');
    await Promise.all([once(server, 'connection'), once(clientSocket, 'connect')]);
  });

  afterEach(() => {
    clientSocket.destroy();
    serverSocket.destroy();
    server.close();
  });

  /** The response arrives at once, but the event loop has not read it yet. */
  const send = async (): Promise<string> => {
    serverSocket.write('paid');
    return String(((await once(clientSocket, 'data')) as [Buffer])[0]);
  };

  it('counts, although the timer of the command runs first', async () => {
    const { response } = await inLastPhase(() => {
      const response = withinTime(systemClock, LIMIT_MS, send);
      keepBusy();
      return { response };
    });
    await expect(response).resolves.toBe('paid');
  });

  it('keeps its connection open', async () => {
    const giveUp = jest.fn();
    const { response } = await inLastPhase(() => {
      const onResponse = onResponseTimeout(LIMIT_MS, giveUp);
      const response = send().finally(onResponse);
      keepBusy();
      return { response };
    });
    await response;
    await new Promise((resolve) => setTimeout(resolve, LIMIT_MS));
    expect(giveUp).not.toHaveBeenCalled();
  });

  it('times out if it never arrives', async () => {
    await expect(withinTime(systemClock, LIMIT_MS, () => once(clientSocket, 'data'))).rejects.toThrow(
      'no response',
    );
    await new Promise<void>((resolve) => onResponseTimeout(LIMIT_MS, resolve));
  });
});

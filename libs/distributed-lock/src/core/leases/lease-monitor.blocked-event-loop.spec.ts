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

describe('an answer that comes while the process is busy', () => {
  let server: Server;
  let asked: Socket;
  let asking: Socket;

  beforeEach(async () => {
    server = createServer((socket) => (asked = socket)).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const { port } = server.address() as { port: number };
    asking = connect(port, '127.0.0.1');
    await Promise.all([once(server, 'connection'), once(asking, 'connect')]);
  });

  afterEach(() => {
    asking.destroy();
    asked.destroy();
    server.close();
  });

  /** The answer is there at once, but nobody has read it. */
  const ask = async (): Promise<string> => {
    asked.write('paid');
    return String(((await once(asking, 'data')) as [Buffer])[0]);
  };

  it('counts, although the timer of the command runs first', async () => {
    const { answer } = await inLastPhase(() => {
      const answer = withinTime(systemClock, LIMIT_MS, ask);
      keepBusy();
      return { answer };
    });
    await expect(answer).resolves.toBe('paid');
  });

  it('keeps the connection that it comes on', async () => {
    const giveUp = jest.fn();
    const { answer } = await inLastPhase(() => {
      const answered = onResponseTimeout(LIMIT_MS, giveUp);
      const answer = ask().finally(answered);
      keepBusy();
      return { answer };
    });
    await answer;
    await new Promise((resolve) => setTimeout(resolve, LIMIT_MS));
    expect(giveUp).not.toHaveBeenCalled();
  });

  it('is missed when there is none', async () => {
    await expect(withinTime(systemClock, LIMIT_MS, () => once(asking, 'data'))).rejects.toThrow(
      'no response',
    );
    await new Promise<void>((resolve) => onResponseTimeout(LIMIT_MS, resolve));
  });
});

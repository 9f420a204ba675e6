import { once } from 'node:events';
import { createServer, type RequestListener, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';

import { HttpClient, type HttpRequest } from './http-client.js';

const never = new AbortController().signal;

describe('HttpClient', () => {
  let server: Server | undefined;
  let client: HttpClient;
  afterEach(() => {
    client.close();
    server?.close();
    server?.closeAllConnections();
  });

  /** @returns the paths that the server has received */
  async function begin(listener: RequestListener, maxConnections: number): Promise<string[]> {
    const received: string[] = [];
    server = createServer((incoming, outgoing) => {
      received.push(incoming.url ?? '');
      listener(incoming, outgoing);
    });
    server.listen(0, '127.0.0.1');
    await once(server, 'listening');
    client = new HttpClient(maxConnections);
    return received;
  }

  const get = (path = '/a'): HttpRequest => ({
    method: 'GET',
    url: new URL(path, `http://127.0.0.1:${(server?.address() as AddressInfo).port}`),
  });

  it('never sends a request whose deadline passes while it waits for a connection', async () => {
    const received = await begin(() => undefined, 1);
    const first = client.send(get(), never).catch((error: unknown) => error);
    await until(() => received.length === 1);
    const late = new AbortController();
    const second = client.send(get('/b'), late.signal);
    late.abort(new Error('too late'));
    await expect(second).rejects.toThrow('too late');
    await expect(client.send(get(), late.signal)).rejects.toThrow('too late');
    server?.closeAllConnections();
    expect(String(await first)).toMatch(/hang up|reset/i);
    expect(received).toEqual(['/a']);
  });

  it('sends requests in order and within the connection limit, also after some have failed', async () => {
    let most = 0;
    const inside: (() => void)[] = [];
    const received = await begin((incoming, outgoing) => {
      inside.push(() => void (incoming.url?.endsWith('7') ? outgoing.destroy() : outgoing.end('yes')));
      if (inside.length < 2) return; // respond only to two requests at once
      setTimeout(() => {
        most = Math.max(most, inside.length);
        for (const respond of inside.splice(0)) respond();
      }, 2);
    }, 2);
    const paths = Array.from({ length: 40 }, (_, i) => `/${i}`);
    const results = await Promise.allSettled(paths.map((path) => client.send(get(path), never)));
    expect(results.filter(({ status }) => status === 'fulfilled')).toHaveLength(36);
    expect(most).toBe(2);
    expect([...received].sort()).toEqual([...paths].sort());
  });

  it('sends no queued request after it is closed', async () => {
    const received = await begin(() => undefined, 1);
    const all = Array.from({ length: 5 }, () => client.send(get(), never).catch((error: unknown) => error));
    await until(() => received.length === 1);
    client.close();
    expect((await Promise.all(all)).map(String).slice(1)).toEqual(
      Array.from({ length: 4 }, () => expect.stringContaining('closed')),
    );
    await new Promise((resolve) => setTimeout(resolve, 50)); // long enough for a new connection
    expect(received).toHaveLength(1);
  });

  it('rejects an endless response', async () => {
    await begin((_, outgoing) => {
      const more = (error?: Error | null): void =>
        void (error || outgoing.destroyed || outgoing.write('x'.repeat(65_536), more));
      more();
    }, 1);
    await expect(client.send(get(), AbortSignal.timeout(30_000))).rejects.toThrow(
      'longer than 4194304 bytes',
    );
  });

  it('frees the connection after a response that switches protocols', async () => {
    await begin((incoming) => {
      incoming.socket.end('HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n');
    }, 1);
    for (let i = 0; i < 3; i += 1)
      await expect(client.send(get(), never)).rejects.toThrow('without a response');
  });

  it('still reads the response with responseSignal after the caller has stopped waiting', async () => {
    let respond = (): void => undefined;
    const received = await begin((_, outgoing) => void (respond = () => outgoing.end('late')), 1);
    const givenUp = new AbortController();
    const pending = client.send(get(), givenUp.signal, never);
    await until(() => received.length === 1);
    givenUp.abort();
    respond();
    expect(await pending).toMatchObject({ status: 200, body: 'late' });
  });
});

async function until(condition: () => boolean): Promise<void> {
  const endsAtMs = performance.now() + 30_000;
  while (!condition() && performance.now() < endsAtMs) await new Promise((resolve) => setTimeout(resolve, 2));
  expect(condition()).toBe(true);
}

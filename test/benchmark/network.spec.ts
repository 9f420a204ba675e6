import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';

import { contender } from '../../bench/book/network.mjs';

describe("the benchmark's proxy", () => {
  const network = contender();
  const echo = createServer((socket) => socket.pipe(socket));
  const clients: Socket[] = [];

  async function ask(client: Socket): Promise<void> {
    client.write('?');
    await once(client, 'data');
  }

  beforeAll(async () => {
    await once(echo.listen(0, '127.0.0.1'), 'listening');
    while (clients.length < 2) {
      const url = await network.forward(`tcp://127.0.0.1:${(echo.address() as AddressInfo).port}`);
      clients.push(connect(Number(new URL(url).port), '127.0.0.1'));
    }
    await Promise.all(clients.map(ask));
    network.setDelay(20);
  });
  afterAll(async () => {
    for (const client of clients) client.destroy();
    network.close();
    await once(echo.close(), 'close');
  });

  it('counts each round trip that waits for another, across connections', async () => {
    const before = network.sequentialRoundTrips();
    for (const client of [...clients, ...clients]) await ask(client);
    expect(network.sequentialRoundTrips() - before).toBe(4);
  });

  it('counts concurrent round trips once', async () => {
    const before = network.sequentialRoundTrips();
    await Promise.all(clients.map(ask));
    expect(network.sequentialRoundTrips() - before).toBe(1);
  });
});

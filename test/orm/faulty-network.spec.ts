import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';

import { until } from '../support/eventually.js';
import { FaultyNetwork } from './faulty-network.js';

it("loses the response to its request, even if another connection's response comes first", async () => {
  const waiting: Socket[] = [];
  const server = createServer((socket) =>
    socket.on('data', (chunk) => (String(chunk) === 'BEGIN' ? waiting.push(socket) : socket.write('ok'))),
  ).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const network = await FaultyNetwork.to(`mysql://127.0.0.1:${(server.address() as AddressInfo).port}`);
  const send = (request: string) => {
    const socket = connect(Number(new URL(network.url).port), '127.0.0.1');
    socket.write(request);
    return once(socket, 'data')
      .then(String, () => 'lost')
      .finally(() => socket.destroy());
  };
  try {
    network.arm('lost response', 'BEGIN');
    const begin = send('BEGIN');
    await until('the server has got BEGIN', () => waiting.length > 0);
    const ping = await send('PING');
    waiting[0]!.write('ok');
    expect({ begin: await begin, ping }).toEqual({ begin: 'lost', ping: 'ok' });
  } finally {
    await network.stop();
    server.close();
  }
});

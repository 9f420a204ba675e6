import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import { ConsulClient } from './consul-client.js';

const never = new AbortController().signal;

it('sends a command while all connections for blocking queries are in use', async () => {
  const received: (string | undefined)[] = [];
  const agent = createServer((incoming, outgoing) => {
    received.push(incoming.url);
    if (!incoming.url?.includes('index')) outgoing.setHeader('x-consul-index', 7).end('yes');
  }).listen(0, '127.0.0.1');
  await once(agent, 'listening');
  const url = new URL(`http://127.0.0.1:${(agent.address() as AddressInfo).port}`);
  const client = new ConsulClient({ url, maxConnections: 2 });
  const waiting = client.sendBlocking({ method: 'GET', path: 'kv/a?index=7' }, never).catch(String);
  const alsoWaiting = client.sendBlocking({ method: 'GET', path: 'kv/b?index=7' }, never).catch(String);
  const response = await client.send({ method: 'GET', path: 'kv/a' }, never);
  expect(response).toEqual({ status: 200, body: 'yes', index: 7 });
  client.close();
  await Promise.all([waiting, alsoWaiting]);
  expect(received.sort()).toEqual(['/v1/kv/a', '/v1/kv/a?index=7']);
  agent.closeAllConnections();
  agent.close();
});

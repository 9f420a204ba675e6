import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';

import type { MongoCluster, Router } from '../../support/servers/index.js';

export const ROUTES = ['two routers', 'a load balancer'] as const;
export type Route = (typeof ROUTES)[number];
export type RouterProxies = Awaited<ReturnType<typeof startRouterProxies>>;

interface Death {
  readonly command: RegExp;
  readonly lost: 'request' | 'reply';
  readonly onDeath: (router: Router) => void;
}

/** A TCP proxy in front of each router, or one in front of both, which takes the running ones in turn. */
export async function startRouterProxies({ routers }: MongoCluster, route: Route) {
  const isBalanced = route === 'a load balancer';
  const sockets = new Set<Socket>();
  const dead = new Set<Router>();
  let planned: Death | undefined;
  let [turn, overlaps] = [0, 0];

  function forward(client: Socket, router: Router): void {
    const server = connect(isBalanced ? router.balancerPort : router.server.port, '127.0.0.1');
    if (isBalanced)
      server.write(`PROXY TCP4 127.0.0.1 127.0.0.1 ${client.remotePort} ${client.localPort}\r\n`);
    for (const [one, other] of [
      [client, server],
      [server, client],
    ] as const) {
      one.setNoDelay().on('error', () => undefined);
      sockets.add(one.on('close', () => other.destroy()));
    }
    let death: Death | undefined;
    let [unreadBytes, awaitsReply] = [0, false];
    const die = ({ onDeath }: Death): void => {
      server.removeAllListeners('data');
      dead.add(router);
      void router.server.kill().then(() => onDeath(router));
    };
    client.on('data', (chunk: Buffer) => {
      if (unreadBytes <= 0) {
        if (awaitsReply) overlaps += 1;
        [unreadBytes, awaitsReply] = [chunk.readInt32LE(), true];
      }
      unreadBytes -= chunk.length;
      if (unreadBytes < 0) overlaps += 1;
      if (planned?.command.test(chunk.toString('latin1'))) [death, planned] = [planned, undefined];
      if (death?.lost === 'request') die(death);
      else server.write(chunk);
    });
    server.on('data', (chunk: Buffer) => {
      awaitsReply = false;
      if (death) die(death);
      else client.write(chunk);
    });
  }

  function nextRouter(): Router {
    const running = routers.filter((router) => router.server.pid && !dead.has(router));
    return running[(turn += 1) % running.length] ?? routers[0]!;
  }

  const listeners: Server[] = isBalanced
    ? [createServer((client) => forward(client, nextRouter()))]
    : routers.map((router) => createServer((client) => forward(client, router)));
  await Promise.all(listeners.map((listener) => once(listener.listen(0, '127.0.0.1'), 'listening')));
  const hosts = listeners.map((listener) => `127.0.0.1:${(listener.address() as AddressInfo).port}`);
  return {
    url: `mongodb://${hosts.join(',')}/app?loadBalanced=${isBalanced}`,
    /** How often a client has sent a command before the response to the previous one on that connection. */
    overlaps: () => overlaps,
    /** Kills the router that gets the next such command, before or after it has executed it. Resolves when it is gone. */
    killRouterAt: (command: RegExp, lost: Death['lost']) =>
      new Promise<Router>((onDeath) => (planned = { command, lost, onDeath })),
    async stop() {
      for (const socket of sockets) socket.destroy();
      await Promise.all(listeners.map((listener) => once(listener.close(), 'close')));
    },
  };
}

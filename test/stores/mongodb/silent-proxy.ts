import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';

/** A proxy on which single connections go silent at a command, as behind a NAT. The others keep working. */
export async function startSilentProxy(port: number) {
  const sockets = new Set<Socket>();
  let fault = { command: /$^/, lost: 'request', times: 0 };
  let struck = 0;
  const listener = createServer((client) => {
    const server = connect(port, '127.0.0.1');
    let isSilent = false;
    for (const [one, other] of [
      [client, server],
      [server, client],
    ] as const)
      sockets.add(one.on('error', () => undefined).on('close', () => other.destroy()));
    server.on('data', (chunk: Buffer) => isSilent || client.write(chunk));
    client.on('data', (chunk: Buffer) => {
      if (isSilent) return;
      isSilent = struck < fault.times && fault.command.test(chunk.toString('latin1'));
      if (isSilent) struck += 1;
      if (!isSilent || fault.lost === 'reply') server.write(chunk);
    });
  });
  await once(listener.listen(0, '127.0.0.1'), 'listening');
  return {
    url: `mongodb://127.0.0.1:${(listener.address() as AddressInfo).port}/app?directConnection=true`,
    struck: () => struck,
    lose: (lost: 'request' | 'reply', command: RegExp, times = 1) => void (fault = { lost, command, times }),
    async stop() {
      for (const socket of sockets) socket.destroy();
      await once(listener.close(), 'close');
    },
  };
}

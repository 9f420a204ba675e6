// Replaces one replica of editor-process.ts with another, under steady messages and beside its slow job.

import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { ClientProxyFactory, Transport, type MicroserviceOptions } from '@nestjs/microservices';
import { firstValueFrom, type Observable } from 'rxjs';
import { io } from 'socket.io-client';

import { until } from '../../../support/eventually.js';
import { freePort } from '../../../support/servers/free-port.js';
import {
  startNats,
  startProxy,
  startRabbitMq,
  startRedis,
  type TestServer,
} from '../../../support/servers/index.js';
import type { Settings } from './editor-process.js';

export const EDITOR = join(import.meta.dirname, 'editor-process.ts');

const host = '127.0.0.1';
/** Each client waits for a reply before it sends again, so a slow machine adds no messages in flight. */
const CLIENTS = 4;
const REQUESTS = 100;
/** Each client has one request and one event. */
export const IN_FLIGHT = 2 * CLIENTS;
/** A client sends its next request after this long without a reply. That alone counts as no loss. */
const PATIENCE_MS = 2_000;
const PROTO =
  'syntax = "proto3"; package editor; message Doc { string id = 1; } service Editor { rpc Edit (Doc) returns (Doc); }';

export interface MessageTransport {
  /** Without a broker, clients connect through a balancer. */
  readonly startBroker?: () => Promise<TestServer>;
  /** For both the server and the client. `port` is that of the broker, if there is one. Undefined for a WebSocket. */
  options(port: number, folder: string): MicroserviceOptions | undefined;
}

export const TRANSPORTS = {
  WebSocket: { options: () => undefined },
  TCP: { options: (port) => ({ transport: Transport.TCP, options: { host, port } }) },
  gRPC: {
    options(port, folder) {
      const protoPath = join(folder, 'editor.proto');
      writeFileSync(protoPath, PROTO);
      return { transport: Transport.GRPC, options: { url: `${host}:${port}`, package: 'editor', protoPath } };
    },
  },
  Redis: {
    startBroker: startRedis,
    options: (port) => ({ transport: Transport.REDIS, options: { host, port } }),
  },
  NATS: {
    startBroker: startNats,
    options: (port) => ({ transport: Transport.NATS, options: { servers: `${host}:${port}`, queue: 'all' } }),
  },
  RabbitMQ: {
    startBroker: startRabbitMq,
    options: (port) => ({
      transport: Transport.RMQ,
      options: { urls: [`amqp://${host}:${port}`], queue: 'edits' },
    }),
  },
} satisfies Record<string, MessageTransport>;

interface Client {
  request(id: string): Promise<unknown>;
  emit?(id: string): unknown;
  close(): unknown;
}

function connect(port: number, options: MicroserviceOptions | undefined): Client {
  if (!options) {
    const socket = io(`http://${host}:${port}`, { transports: ['websocket'], reconnectionDelay: 100 });
    return {
      request: (id) =>
        new Promise((resolve, reject) => {
          const settle = (error?: unknown) => {
            socket.off('exception', settle).off('disconnect', settle);
            return error ? reject(new Error('no reply', { cause: error })) : resolve(id);
          };
          socket.on('exception', settle).on('disconnect', settle);
          socket.emit('edit', { id }, () => settle());
        }).catch(() => undefined), // the socket's events do not say which request has failed
      close: () => socket.close(),
    };
  }
  if (options.transport === Transport.GRPC) {
    const client = ClientProxyFactory.create(options);
    const editor = client.getService<{ edit(edit: object): Observable<unknown> }>('Editor');
    return { request: (id) => firstValueFrom(editor.edit({ id })), close: () => client.close() };
  }
  const client = ClientProxyFactory.create(options as never);
  return {
    request: (id) => firstValueFrom(client.send('edit', { id })),
    emit: (id) => firstValueFrom(client.emit('edited', { id })).catch(() => undefined), // it then counts as lost
    close: () => client.close(),
  };
}

/** @param program the arguments with which Node runs the application */
export async function deployEditor(
  program: readonly string[],
  lock: Settings['lock'],
  transport: MessageTransport,
) {
  const [store, broker] = await Promise.all([startRedis(), transport.startBroker?.()]);
  const folder = mkdtempSync(join(tmpdir(), 'editor-'));
  const log = join(folder, 'log');
  const noted = (what: string): string[] =>
    readFileSync(log, 'utf8').match(new RegExp(`(?<=^${what} ).*`, 'gm')) ?? [];
  const children: ChildProcess[] = [];
  const cleanUps: (() => unknown)[] = [];

  async function start(name: string) {
    const [httpPort, ownPort] = [await freePort(), await freePort()];
    const microservice = transport.options(broker?.port ?? ownPort, folder);
    const settings: Settings = { name, lock, store: store.url, httpPort, microservice, log };
    const child = spawn(process.execPath, [...program, JSON.stringify(settings)], {
      stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
    });
    children.push(child);
    const exited = once(child, 'close');
    cleanUps.push(() => exited);
    await until(`the ${name} replica serves`, () => noted('ready').includes(name));
    // Without this library, a reply after the QUIT of Nest's Redis transport can end the process. `ending` shows that.
    const endJob = () => (child.send('end', () => undefined), exited);
    return { child, port: microservice ? ownPort : httpPort, endJob };
  }

  try {
    const [old, next] = await Promise.all([start('old'), start('new')]);
    const balancer = await startProxy(old.port);
    const port = broker?.port ?? balancer.port;
    const client = connect(port, transport.options(port, folder));
    cleanUps.push(
      () => client.close(),
      () => balancer.stop(),
    );
    await client.request('first');

    const [sent, failed] = [[] as string[], new Set<string>()];
    let requests = 0;
    const sendAll = async () => {
      while (requests < REQUESTS) {
        const id = String((requests += 1));
        if (requests === IN_FLIGHT) {
          balancer.redirectTo(next.port);
          old.child.kill('SIGTERM');
        }
        sent.push(id, ...(client.emit ? [`event-${id}`] : []));
        client.emit?.(`event-${id}`);
        const patience = sleep(PATIENCE_MS, undefined, { ref: false });
        await Promise.race([client.request(id).catch(() => (failed.add(id), sleep(100))), patience]);
      }
    };
    await Promise.all(Array.from({ length: CLIENTS }, sendAll));
    const lost = () => {
      const edited = new Set(noted('edited'));
      return sent.filter((id) => failed.has(id) || !edited.has(id)).length;
    };
    await old.endJob();
    await Promise.race([client.request('last'), sleep(PATIENCE_MS)]).catch(() => undefined); // follows the last event
    return {
      lost: lost(),
      sent: sent.length,
      ending: { exported: noted('exported'), unhandled: noted('unhandled'), endedBy: old.child.signalCode },
    };
  } finally {
    for (const child of children) child.kill('SIGKILL');
    for (const cleanUp of cleanUps) await cleanUp();
    await Promise.all([store.stop(), broker?.stop()]);
    rmSync(folder, { recursive: true });
  }
}

export const CLEAN_ENDING = { exported: ['old'], unhandled: [], endedBy: 'SIGTERM' };

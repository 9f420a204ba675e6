// Starts replicas of bank-process.ts, and reads what they have done.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { ClientProxyFactory } from '@nestjs/microservices';

import { until } from '../../../support/eventually.js';
import type { Opened } from '../../../support/opened.js';
import { freePort } from '../../../support/servers/free-port.js';
import { startRedis, type TestServer } from '../../../support/servers/index.js';
import type { Settings } from './bank-process.js';
import type { MessageTransport } from './editor-deploy.js';

export const BANK = join(import.meta.dirname, 'bank-process.ts');
export const IDS = ['1', '2', '3'];
export const ALL_FINISHED = { credits: IDS, hooks: [], endedBy: 'SIGTERM' };

/** @param command how to run the application */
export async function startBank(
  opened: Opened,
  command: readonly string[],
  redis: TestServer,
  more: Partial<Settings> = {},
) {
  const port = await freePort();
  const log = join(redis.folder, `bank-${port}.log`);
  writeFileSync(log, '');
  const settings: Settings = { store: redis.url, log, port, ...more };
  const child = spawn(command[0]!, [...command.slice(1), JSON.stringify(settings)], { stdio: 'inherit' });
  const exited = once(child, 'exit').then(([code, signal]) => signal ?? code);
  opened.atEnd(() => (child.kill('SIGKILL'), exited));
  const noted = (what: string) =>
    [...readFileSync(log, 'utf8').matchAll(new RegExp(`^${what} ?(.*)$`, 'gm'))].map(([, id]) => id!).sort();
  const seen = (what: string, count = 1) => until(`${count} × ${what}`, () => noted(what).length >= count);
  const post = (id: string) =>
    fetch(`http://127.0.0.1:${port}/${id}`, { method: 'POST' }).then(
      ({ status }) => status,
      () => 'no response',
    );
  const finish = async () => {
    child.kill('SIGUSR2');
    const endedBy = await exited;
    return { credits: noted('credit'), hooks: noted('hook'), endedBy };
  };
  await seen('ready');
  return { child, exited, noted, seen, post, finish };
}

/** Stops a replica during three transfers, which have come as events. */
export async function deployUnderEvents(
  opened: Opened,
  command: readonly string[],
  transport: MessageTransport,
) {
  const redis = opened.server(await startRedis());
  const microservice = transport.options(opened.server(await transport.startBroker!()).port, '');
  const bank = await startBank(opened, command, redis, { microservice });
  const client = ClientProxyFactory.create(microservice as never);
  opened.atEnd(async () => client.close());
  for (const id of IDS) client.emit('transfer', id);
  await bank.seen('debit', IDS.length);
  bank.child.kill('SIGTERM');
  await bank.seen('draining');
  return { bank, client, redis, microservice };
}

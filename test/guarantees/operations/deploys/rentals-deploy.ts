// Stops the application of rentals-process.ts with SIGTERM, under steady traffic and during a stall of Redis.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { Agent, request, type IncomingMessage } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { Redis } from 'ioredis';

import { until } from '../../../support/eventually.js';
import { startRedis } from '../../../support/servers/index.js';
import type { Settings } from './rentals-process.js';

export const RENTALS = join(import.meta.dirname, 'rentals-process.ts');
export const PLATFORMS = ['Express', 'Fastify'] as const;

const CLIENTS = 4;
const STALL_MS = 1_200;
const GRACE_MS = 60_000;
const JOB_ITEMS = 10;
/** Nest alone serves a busy keep-alive connection for ever, so the traffic ends as a load balancer would end it. */
const REQUESTS_AFTER_SIGTERM = 60;

export const NOTHING_LOST = {
  notBilled: [],
  notMailed: [],
  archived: JOB_ITEMS,
  auditedFirst: '423',
  endedBy: 'SIGTERM',
};

/** @param program the arguments with which Node runs the application */
export async function deployRentals(
  program: readonly string[],
  variant: Pick<Settings, 'lock' | 'platform'>,
) {
  const server = await startRedis();
  const redis = new Redis(server.url);
  const folder = mkdtempSync(join(tmpdir(), 'rentals-'));
  const log = join(folder, 'log');
  const noted = (what: string): string[] =>
    readFileSync(log, 'utf8').match(new RegExp(`(?<=^${what} ).*`, 'gm')) ?? [];
  const settings: Settings = { ...variant, store: server.url, graceMs: GRACE_MS, jobItems: JOB_ITEMS, log };
  const child = spawn(process.execPath, [...program, JSON.stringify(settings)], { stdio: 'inherit' });
  const exited = once(child, 'close');
  const agent = new Agent({ keepAlive: true });
  let killer: NodeJS.Timeout | undefined;
  let [sent, toSend] = [0, Infinity];
  try {
    await until(
      'the application serves, and its job runs',
      () => noted('url').length > 0 && noted('archiving').length > 0,
    );
    const [url] = noted('url');
    await post(`${url}/archive/0`, agent); // its lock is busy
    const clients = Array.from({ length: CLIENTS }, async () => {
      while (sent < toSend) await post(`${url}/end/${sent++}`, agent).catch(() => sleep(20));
    });
    await until('listeners run', () => noted('billed').length >= 10);
    await redis.call('CLIENT', 'PAUSE', STALL_MS);
    await sleep(STALL_MS / 2);
    child.kill('SIGTERM');
    killer = setTimeout(() => child.kill('SIGKILL'), GRACE_MS / 2);
    toSend = sent + REQUESTS_AFTER_SIGTERM;
    await Promise.all(clients);
    agent.destroy();
    await exited;
    const missingIn = (done: string[]) => noted('ended').filter((rental) => !done.includes(rental));
    return {
      notBilled: missingIn(noted('billed')),
      notMailed: missingIn(noted('mailed')),
      archived: noted('archived').length,
      auditedFirst: noted('audited')[0],
      endedBy: child.signalCode,
      logged: noted('logged'),
    };
  } finally {
    toSend = 0;
    clearTimeout(killer);
    agent.destroy();
    child.kill('SIGKILL');
    redis.disconnect();
    await Promise.all([exited, server.stop()]);
    rmSync(folder, { recursive: true });
  }
}

async function post(url: string, agent: Agent): Promise<void> {
  const sent = request(url, { method: 'POST', agent }).end();
  const [response] = (await once(sent, 'response')) as [IncomingMessage];
  await response.toArray();
}

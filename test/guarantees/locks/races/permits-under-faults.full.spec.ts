import { fork, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { storesAt } from 'nestjs-distributed-lock';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { describeOnEachDatabase } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';

const KEY = 'exports';
const PERMITS = 4;
const LIMIT_MS = 300_000;
const RUNNER = join(REPOSITORY, 'test/support/processes/run-typescript.mjs');
const HOLDER = join(REPOSITORY, 'libs/distributed-lock/test/permit-holder-process.ts');
const opened = new Opened();

/** A time during which a call's permit was valid. */
interface Visit {
  readonly id: string;
  readonly pid: number;
  readonly fromMs: number;
  readonly toMs: number;
}

function visitsIn(history: string): Visit[] {
  const lines = readFileSync(history, 'utf8').split('\n').slice(0, -1);
  return [...new Map(lines.map((line) => JSON.parse(line) as Visit).map((one) => [one.id, one])).values()];
}

function mostAtOnce(visits: readonly Visit[]): number {
  const validAt = (ms: number) => visits.filter(({ fromMs, toMs }) => fromMs <= ms && ms < toMs).length;
  return Math.max(0, ...visits.map(({ fromMs }) => validAt(fromMs)));
}

async function order(child: ChildProcess, message: string, response: 'message' | 'exit' = 'message') {
  child.send(message);
  await once(child, response);
}

/** Of three replicas that compete for the permits, one is stopped and one is killed, each while it holds some. */
async function runWithFaults(url: string) {
  const locks = opened.service(
    (await storesAt(url, url.startsWith('redis') ? {} : { createTables: true })).locks,
  );
  await locks.open();
  const folder = mkdtempSync(join(tmpdir(), 'permits-'));
  opened.atEnd(() => rm(folder, { recursive: true }));
  const history = join(folder, 'history');
  const start = (): ChildProcess => {
    const child = fork(RUNNER, [HOLDER, url, history, KEY, String(PERMITS)], { execArgv: [] });
    const exit = once(child, 'exit');
    opened.atEnd(() => (child.kill('SIGKILL'), exit));
    return child;
  };
  const [stopped, killed, healthy] = [start(), start(), start()];
  const visitsOf = ({ pid }: ChildProcess, from = 0) =>
    visitsIn(history)
      .slice(from)
      .filter((one) => one.pid === pid);
  await until('all have had a permit', () =>
    [stopped, killed, healthy].every((one) => visitsOf(one).length > 0),
  );

  await Promise.all([order(stopped, 'SIGSTOP'), order(killed, 'SIGKILL', 'exit')]);
  const { length } = visitsIn(history);
  await until('the third has taken over all permits', () => mostAtOnce(visitsOf(healthy, length)) >= PERMITS);
  stopped.kill('SIGCONT');
  await until('the stopped one works again', () => visitsOf(stopped, length).length > PERMITS);

  await Promise.all([order(stopped, 'rest'), order(healthy, 'rest')]);
  const options = { permits: PERMITS, ttlMs: LIMIT_MS, waitMs: 60_000 };
  const leases = await Promise.all(Array.from({ length: PERMITS }, () => locks.acquire(KEY, options)));
  return { mostValid: mostAtOnce(visitsIn(history)), freeAfterwards: leases.length };
}

const TITLE = 'permits of processes under SIGSTOP and SIGKILL';

function itKeepsTheLimit(startStore: () => Promise<string>): void {
  it(
    'are never valid beyond the limit, and none leaks',
    async () => {
      expect(await runWithFaults(await startStore())).toEqual({
        mostValid: PERMITS,
        freeAfterwards: PERMITS,
      });
    },
    LIMIT_MS,
  );
}

describeWithServers(['redis'], `${TITLE}, on Redis`, () => {
  itKeepsTheLimit(async () => opened.server(await startRedis()).url);
});

describeOnEachDatabase(TITLE, (start, dialect) => {
  itKeepsTheLimit(async () => (dialect === 'sqlite' ? 'sqlite:' : '') + opened.server(await start()).place);
});

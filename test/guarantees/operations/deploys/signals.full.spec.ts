// Real processes without enableShutdownHooks() get real signals.

import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';

import BullQueue from 'bull';
import { Queue } from 'bullmq';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { RUNNER } from '../../../support/processes/command-line.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { ALL_FINISHED, BANK, deployUnderEvents, IDS, startBank } from './bank-deploy.js';
import type { Settings } from './bank-process.js';
import { TRANSPORTS } from './editor-deploy.js';

const opened = new Opened();
const COMMAND = [process.execPath, RUNNER, BANK];

describeWithServers(['redis'], 'a replica with three running requests', () => {
  async function start(settings: Partial<Settings> = {}, launcher: readonly string[] = []) {
    const bank = await startBank(
      opened,
      [...launcher, ...COMMAND],
      opened.server(await startRedis()),
      settings,
    );
    const statuses = Promise.all(IDS.map(bank.post));
    await bank.seen('debit', IDS.length);
    return { ...bank, statuses };
  }

  it.each([
    ['SIGTERM', {}, []],
    ['SIGTERM', { variant: 'two applications' }, []],
    ['SIGINT', {}, ['env', 'pm_id=0']],
  ] as const)('responds to them after %s, and then ends (%j, %j)', async (signal, settings, launcher) => {
    const { child, seen, post, finish, statuses } = await start(settings, launcher);
    child.kill(signal);
    await seen('draining');
    child.kill(signal); // npm forwards the signal that it has got too
    expect(await post('late')).toBe('no response');
    expect(await finish()).toEqual({ ...ALL_FINISHED, endedBy: signal });
    expect(await statuses).toEqual([201, 201, 201]);
  });

  it('ends after the grace period if they hang', async () => {
    const { child, exited, noted } = await start({ graceMs: 300 });
    child.kill('SIGTERM');
    expect([await exited, noted('credit')]).toEqual(['SIGTERM', []]);
  });

  it.each([
    ['at Ctrl-C', 'SIGINT', {}, [], 'SIGINT'],
    ['as its own listener decides', 'SIGTERM', { variant: 'own listener' }, [], 7],
    [
      'under nest start --watch',
      'SIGTERM',
      {},
      ['env', 'npm_lifecycle_script=nest start --debug --watch'],
      'SIGTERM',
    ],
  ] as const)('ends at once %s', async (_, signal, settings, launcher, endedBy) => {
    const { child, exited, noted } = await start(settings, launcher);
    child.kill(signal);
    expect([await exited, noted('draining')]).toEqual([endedBy, []]);
  });

  const AS_FIRST = ['unshare', '--pid', '--fork', '--kill-child'];
  const mayUnshare = spawnSync(AS_FIRST[0]!, [...AS_FIRST.slice(1), 'true']).status === 0;
  (mayUnshare ? it : it.skip)('goes on serving as process 1', async () => {
    const { child, post, noted, statuses } = await start({}, AS_FIRST);
    const pid = Number(readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8'));
    process.kill(pid, 'SIGTERM');
    process.kill(pid, 'SIGUSR2');
    expect([...(await statuses), await post('later')]).toEqual([201, 201, 201, 201]);
    expect(noted('draining')).toEqual([]);
  });
});

describeWithServers(['redis', 'nats', 'rabbitmq'], 'a replica with three running events', () => {
  it.each(['Redis', 'NATS', 'RabbitMQ'] as const)('finishes them after SIGTERM, on %s', async (name) => {
    const { bank } = await deployUnderEvents(opened, COMMAND, TRANSPORTS[name]);
    expect(await bank.finish()).toEqual(ALL_FINISHED);
  });

  it('leaves its queue group on NATS during the drain, so that its successor gets the events', async () => {
    const { bank, client, redis, microservice } = await deployUnderEvents(opened, COMMAND, TRANSPORTS.NATS);
    const next = await startBank(opened, COMMAND, redis, { microservice });
    let sent = 0;
    await until('the successor has got 20 events in a row', () => {
      client.emit('transfer', `late-${(sent += 1)}`);
      const ofOld = bank.noted('debit late-').map(Number);
      return (
        ofOld.length > 0 &&
        next.noted('debit late-').filter((id) => Number(id) > Math.max(...ofOld)).length >= 20
      );
    });
    expect(bank.child.signalCode).toBeNull();
    expect(await bank.finish()).toMatchObject({ credits: expect.arrayContaining(IDS), endedBy: 'SIGTERM' });
  });
});

describeWithServers(['redis'], 'a worker with three jobs of one account', () => {
  describe.each(['BullMQ', 'Bull'] as const)('of %s', (queue) => {
    async function start(settings: Partial<Settings>) {
      const redis = opened.server(await startRedis());
      const { url } = redis;
      const jobs =
        queue === 'Bull' ? new BullQueue('transfers', url) : new Queue('transfers', { connection: { url } });
      opened.atEnd(() => jobs.close());
      const add = (id: string) =>
        Reflect.apply(jobs.add, jobs, [...(queue === 'Bull' ? [] : ['transfer']), { id, account: 'a' }]);
      const boot = () => startBank(opened, COMMAND, redis, { queue, ...settings });
      return { jobs, add, boot };
    }

    it('puts back those that still wait halfway through the grace period', async () => {
      const { jobs, add, boot } = await start({ graceMs: 8_000 });
      const old = await boot();
      for (const id of IDS) await add(id);
      await Promise.all([old.seen('debit'), old.seen('waiting', 2)]);
      old.child.kill('SIGTERM');
      await until('two jobs are back', async () => (await jobs.getActiveCount()) === 1);
      const { credits, endedBy } = await old.finish();
      const next = await boot();
      next.child.kill('SIGUSR2');
      await until(
        'all jobs have ended',
        async () => (await jobs.getCompletedCount()) + (await jobs.getFailedCount()) === 3,
      );
      expect([endedBy, credits.length]).toEqual(['SIGTERM', 1]);
      expect([...credits, ...next.noted('credit')].sort()).toEqual(IDS);
    });

    it.each([
      ['puts back a job that outlasts the grace period, as its queue would after a kill', 1, 0],
      ['fails such a job if its queue repeats no stalled job', 0, 1],
    ])('%s', async (_, maxStalledCount, failed) => {
      const { jobs, add, boot } = await start({ graceMs: 300, obeysSignal: true, maxStalledCount });
      const old = await boot();
      await add('1');
      await old.seen('debit');
      old.child.kill('SIGTERM');
      await old.exited;
      const queued = (await jobs.getWaitingCount()) + (await jobs.getDelayedCount());
      expect([queued, await jobs.getFailedCount()]).toEqual([1 - failed, failed]);
    });

    it('outlasts the lock of a killed replica without a waitMs', async () => {
      const { jobs, add, boot } = await start({ ttlMs: 9_000 });
      const killed = await boot();
      await add('1');
      await killed.seen('debit');
      const next = await boot();
      next.child.kill('SIGUSR2');
      killed.child.kill('SIGKILL');
      await killed.exited;
      await add('2');
      await until(
        'the job has ended',
        async () => (await jobs.getCompletedCount()) + (await jobs.getFailedCount()) > 0,
      );
      expect(next.noted('credit')).toContain('2');
    });
  });
});

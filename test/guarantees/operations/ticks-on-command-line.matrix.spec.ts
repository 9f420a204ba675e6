// An operator lists failed ticks on the command line, and repeats them or marks them as handled.

import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { NestFactory } from '@nestjs/core';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { eventually } from '../../support/eventually.js';
import { runCommand, runSuggested } from '../../support/processes/command-line.js';
import { databaseAt } from '../../support/store-places.js';
import { describeOn, type RecordPlace } from '../../support/stores.js';
import * as tenants from './tenant-ticks-application.js';
import { AppModule, setup } from './ticks-application.js';

const cli = (...args: string[]) => runCommand([...args, '--app', join(__dirname, 'ticks-application.ts')]);

describeOn(['redis', 'postgres'], 'Ticks on the command line', (start) => {
  let server: RecordPlace;
  beforeAll(async () => {
    server = await start();
    setup.url = tenants.setup.url = server.place!;
    if (!setup.url.startsWith('redis:')) await createLockTables(databaseAt(setup.url));
  });
  afterAll(() => server.stop());
  afterEach(() => void (setup.options = {}));

  it('are listed, repeated by their log line, and marked as handled', async () => {
    const work = (setup.work = jest.fn().mockRejectedValue(new Error('no paper')));
    const log: string[] = [];
    const logger = { log() {}, warn() {}, error: (line: unknown) => log.push(String(line)) };
    const app = await NestFactory.createApplicationContext(AppModule, { logger });
    const failures = () => log.filter((line) => line.includes('[RUN_FAILED]'));
    await eventually(() => expect(failures().length).toBeGreaterThanOrEqual(2));
    await app.close();
    const [first, second] = work.mock.calls.map(([plannedAt]: [Date]) => plannedAt.toISOString()) as [
      string,
      string,
    ];
    const listed = async () => (await cli('ticks')).said;
    expect(await listed()).toMatch(new RegExp(`report +${first} +failed +Error: no paper`));

    const shown = await runCommand(['show', failures()[0]!, '--store', setup.url]);
    expect(shown.said).toContain('nestjs-distributed-lock ticks --app');

    work.mockClear();
    const repeat = () => cli('repeat', failures()[0]!, '--reason', 'Refilled');
    expect(await repeat()).toMatchObject({
      code: 1,
      said: expect.stringContaining('failed again: no paper'),
    });
    work.mockResolvedValue(undefined);
    expect(await repeat()).toMatchObject({ code: 0, said: expect.stringContaining('has succeeded') });
    expect(await repeat()).toMatchObject({ code: 1, complained: expect.stringContaining('nothing ran') });
    expect(await cli('mark-handled', 'report', '--at', second)).toMatchObject({ code: 2 });
    expect(await cli('mark-handled', 'report', '--at', second, '--reason', 'By hand')).toMatchObject({
      code: 0,
    });
    expect(await cli('repeat', 'report', '--at', second, '--reason', 'Again')).toMatchObject({ code: 1 });
    expect(await cli('repeat', 'other', '--at', second, '--reason', 'No such job')).toMatchObject({
      code: 2,
    });
    expect(await listed()).not.toMatch(new RegExp(`${first}|${second}`));
    expect(work.mock.calls).toEqual([[new Date(first)], [new Date(first)]]);
  });

  it('are repeated after a shutdown has interrupted one, and the next was missed', async () => {
    const work = (setup.work = jest.fn((_plannedAt: Date): unknown => new Promise(() => undefined)));
    const boot = () => NestFactory.createApplicationContext(AppModule, { logger: false });
    setup.options = { namespace: 'interrupted', shutdownGraceMs: 0 };
    const stopped = await boot();
    await eventually(() => expect(work).toHaveBeenCalled()).finally(() => stopped.close());
    const interrupted = work.mock.calls[0]![0].toISOString();
    await sleep(3_000);

    work.mockReset();
    const successor = await boot();
    const open = async (): Promise<{ plannedAt: string; state: string }[]> =>
      JSON.parse((await cli('ticks', '--json')).said).ticks;
    const missed = await eventually(async () => {
      const ticks = await open();
      expect(ticks).toContainEqual(expect.objectContaining({ plannedAt: interrupted, state: 'interrupted' }));
      return ticks.find(({ state }) => state === 'missed')!.plannedAt;
    }, 20_000).finally(() => successor.close());

    work.mockReset();
    for (const at of [interrupted, missed])
      expect(await cli('repeat', 'report', '--at', at, '--reason', 'Checked')).toMatchObject({ code: 0 });
    expect(work.mock.calls).toEqual([[new Date(interrupted)], [new Date(missed)]]);
    expect((await open()).filter(({ plannedAt }) => [interrupted, missed].includes(plannedAt))).toEqual([]);
  });

  async function runUntil(code: string) {
    const log: unknown[] = [];
    const logger = { log() {}, warn() {}, error: (line: unknown) => log.push(line) };
    const app = await NestFactory.createApplicationContext(AppModule, { logger });
    await eventually(() => expect(log.join()).toContain(code), 30_000).finally(() => app.close());
  }

  it('are repeated in one step until one fails, each once although two operators ask', async () => {
    const work = (setup.work = jest.fn().mockRejectedValue(new Error('no paper')));
    setup.options = { namespace: 'repeated' };
    await runUntil('RUN_FAILED');
    await sleep(5_000);
    await runUntil('RUN_MISSED');
    const show = async () => {
      const { code, said } = await cli('repeat', 'report', '--all');
      expect(code).toBe(1);
      const run = () => runSuggested(said, '--reason', 'Refilled');
      return { times: [...said.match(/^\d{4}-\S+Z$/gm)!], run };
    };
    const ran = () => work.mock.calls.map(([plannedAt]: [Date]) => plannedAt.toISOString());

    work.mockClear();
    const first = await show();
    expect(await first.run()).toMatchObject({ code: 1, said: expect.stringContaining('has failed: ') });
    expect(await first.run()).toMatchObject({ code: 1, said: expect.stringContaining('no longer those') });
    expect(ran()).toEqual([first.times[0]]);

    work.mockReset();
    const second = await show();
    expect(second.times).toEqual(expect.arrayContaining(first.times.slice(1)));
    expect(second.times).not.toContain(first.times[0]);
    await Promise.all([second.run(), second.run()]);
    expect(ran().sort()).toEqual(second.times);
  });

  it('are marked as handled in one step, if they were missed and were shown', async () => {
    const work = (setup.work = jest.fn().mockRejectedValue(new Error('no paper')));
    setup.options = { namespace: 'missed' };
    await runUntil('RUN_FAILED');
    await sleep(4_000);
    await runUntil('RUN_MISSED');
    const { times } = JSON.parse((await cli('mark-handled', 'report', '--all', '--json')).said);
    const shown = await cli('mark-handled', 'report', '--all');
    const isoDates = shown.said.match(/^\d{4}-\S+Z$/gm)!;
    expect([shown.code, times.length > 1, isoDates]).toEqual([1, true, expect.arrayContaining(times)]);
    expect(await runSuggested(shown.said)).toMatchObject({ code: 2 });

    await sleep(3_000);
    await runUntil('RUN_MISSED');
    work.mockClear();
    const mark = () => runSuggested(shown.said, '--reason', 'Not needed');
    expect(await mark()).toMatchObject({
      code: 0,
      said: expect.stringContaining(`${isoDates.length} ticks`),
    });
    const left: { plannedAt: string; state: string }[] = JSON.parse(
      (await cli('ticks', '--json')).said,
    ).ticks;
    expect(left.filter(({ plannedAt }) => isoDates.includes(plannedAt))).toEqual([]);
    expect(left.map(({ state }) => state)).toEqual(expect.arrayContaining(['failed', 'missed']));
    expect(await mark()).toMatchObject({ code: 1, said: expect.stringContaining('no longer those') });
    expect(work).not.toHaveBeenCalled();
  });

  it('are settled for one tenant, and stay open for the others', async () => {
    const JOBS = ['acme', 'globex', 'own'];
    const work = jest.fn((job: string, _plannedAt: Date): unknown => Promise.reject(new Error(`no ${job}`)));
    tenants.setup.work = work;
    const app = await NestFactory.createApplicationContext(tenants.AppModule, { logger: false });
    const at = await eventually(() => {
      const times = work.mock.calls.map(([, plannedAt]) => plannedAt.toISOString());
      const ofAll = times.find((time) => times.filter((one) => one === time).length === JOBS.length);
      expect(ofAll).toBeDefined();
      return ofAll!;
    }).finally(() => app.close());

    const run = (...args: string[]) =>
      runCommand([...args, '--app', join(__dirname, 'tenant-ticks-application.ts')]);
    const settle = (command: string, job: string) => run(command, job, '--at', at, '--reason', 'Checked');
    const open = async () =>
      JSON.parse((await run('ticks', '--json')).said).ticks.filter(
        ({ plannedAt }: { plannedAt: string }) => plannedAt === at,
      );
    const failed = (...jobs: string[]) =>
      jobs.map((name) => ({ name, plannedAt: at, state: 'failed', error: `Error: no ${name}` }));
    expect(await open()).toEqual(failed(...JOBS));

    work.mockReset();
    expect(await settle('repeat', 'globex')).toMatchObject({ code: 0 });
    expect(await open()).toEqual(failed('acme', 'own'));
    expect(await settle('mark-handled', 'acme')).toMatchObject({ code: 0 });
    expect(await open()).toEqual(failed('own'));
    expect(await settle('repeat', 'own')).toMatchObject({ code: 0 });
    expect(await open()).toEqual([]);
    expect(work.mock.calls).toEqual([
      ['globex', new Date(at)],
      ['own', new Date(at)],
    ]);
  });
});

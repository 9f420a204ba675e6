// An operator lists failed ticks on the command line, and repeats them or marks them as handled.

import { join } from 'node:path';

import { NestFactory } from '@nestjs/core';

import { eventually } from '../../support/eventually.js';
import { runCommand } from '../../support/processes/command-line.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';
import { AppModule, setup } from './ticks-application.js';

const cli = (...args: string[]) => runCommand([...args, '--app', join(__dirname, 'ticks-application.ts')]);

describeWithServers(['redis'], 'Ticks on the command line', () => {
  let redis: RedisServer;
  beforeAll(async () => void (setup.url = (redis = await startRedis()).url));
  afterAll(() => redis.stop());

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

    const shown = await runCommand(['show', failures()[0]!, '--store', redis.url]);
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
});

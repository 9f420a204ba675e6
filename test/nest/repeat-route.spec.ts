import { format } from 'node:util';

import { Logger } from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { Test, type TestingModule } from '@nestjs/testing';
import { DistributedLockModule, Locked, LockService, memoryStore } from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';

const TICK = '2026-03-01T06:00:00.000Z';
const advance = (ms: number) => jest.advanceTimersByTimeAsync(ms);

let app: TestingModule;
let runs: number;
let failure: Error | undefined;
let log: string[];
const requested = () => log.filter((line) => line.includes('RUN_REPEAT_REQUESTED'));

/** A scheduled job whose first run fails at once. Later runs succeed after 20 seconds. */
class Reports {
  @Cron('0 6 * * *', { timeZone: 'UTC' })
  @Locked('report', { waitMs: 8_000 })
  async write() {
    if ((runs += 1) === 1) throw new Error('no paper');
    if (failure) throw failure;
    await new Promise((resolve) => setTimeout(resolve, 20_000));
  }
}

function routes() {
  const [controller] = [...app.get(ModulesContainer).values()].flatMap((one) => [
    ...one.controllers.values(),
  ]);
  return controller!.instance as Record<'repeat' | 'markHandled', (...args: object[]) => Promise<void>>;
}

/**
 * Sends one concurrent request to the `repeat` route for each entry of `changes`, which overrides the default payload.
 * Returns the responses after a minute.
 */
async function post(...changes: object[]) {
  const responses = changes.map(async (change) => {
    const payload = { name: 'report', plannedAt: TICK, reason: 'test', ...change };
    const sent: unknown[] = [];
    const record = (part: unknown) => sent.push(part);
    await routes().repeat({ headers: {} }, payload, { header() {}, status: record, send: record });
    return sent.join(' ');
  });
  for (let i = 0; i < 60; i += 1) await advance(1_000);
  return (await Promise.all(responses)).sort();
}

beforeEach(async () => {
  jest.useFakeTimers({
    now: Date.parse(TICK) - 5_000,
    doNotFake: ['nextTick', 'queueMicrotask'],
  });
  [runs, log, failure] = [0, [], undefined];
  for (const level of ['warn', 'error'] as const)
    jest
      .spyOn(Logger.prototype, level)
      .mockImplementation((...[text]: unknown[]) => void log.push(format('%s', text)));
  const module = await Test.createTestingModule({
    imports: [
      ScheduleModule.forRoot(),
      DistributedLockModule.forRoot({ store: memoryStore(), namespace: 'shop' }),
      LockDashboardModule.forRoot({ allowRelease: true, guards: [{ canActivate: () => true }] }),
    ],
    providers: [Reports],
  }).compile();
  app = await module.init();
  await advance(10_000);
  log = [];
});

afterEach(async () => {
  await app.close();
  jest.useRealTimers();
  jest.restoreAllMocks();
});

describe('POST /locks/repeat', () => {
  it('accepts and logs only one of three concurrent repeats', async () => {
    const statuses = (await post({}, {}, {})).map((response) => response.slice(0, 3));
    expect([statuses, runs, requested().length]).toEqual([['202', '409', '409'], 2, 1]);
  });

  it('logs an accepted repeat that then cannot start', async () => {
    const busy = await app.get(LockService).acquire('report');
    expect(await post({})).toEqual(['202 {"state":"running"}']);
    await busy.release();
    expect(runs).toBe(1);
    expect(log).toContainEqual(expect.stringContaining(`The repeat of "report" planned for ${TICK}`));
  });

  it.each([
    ['a long error', new Error('x'.repeat(1_000)), `Error: ${'x'.repeat(493)}`],
    ['a plain object', { message: 'no funds' }, 'no funds'],
    ['an object without a prototype', Object.create(null), 'a value that has no text'],
  ])('responds with a short text if the job throws %s', async (_, thrown, text) => {
    failure = thrown as Error;
    expect(await post({})).toEqual([`500 {"error":"report has failed: ${text}"}`]);
  });

  it.each([
    [{ name: 'nothing' }, /^409 .*No job is named/],
    [{ name: undefined }, /^400 .*name must be/],
    [{ plannedAt: Date.parse(TICK) }, /^400 .*plannedAt must be a string/],
    [{ plannedAt: 'yesterday' }, /^400 .*plannedAt must be a string/],
    [{ reason: ' ' }, /^400 .*reason must be/],
  ])('rejects %j, and logs no repeat', async (change, response) => {
    expect([await post(change), runs, requested()]).toEqual([[expect.stringMatching(response)], 1, []]);
  });
});

it('POST /locks/repeat/handled logs the tick and the reason', async () => {
  const payload = { name: 'report', plannedAt: TICK, reason: 'sent by mail' };
  await routes().markHandled({ headers: {} }, payload, { header() {}, status() {}, send() {} });
  expect(log).toEqual([expect.stringMatching(`RUN_HANDLED.*"report".*${TICK}.*sent by mail`)]);
});

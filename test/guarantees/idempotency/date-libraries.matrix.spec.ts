import { createRequire } from 'node:module';
import { compileFunction } from 'node:vm';

import { transformSync } from 'esbuild';
import { LockEvents, type ResultClasses } from 'nestjs-distributed-lock';

import { boot } from './payments/shop.js';

const resolve = createRequire(import.meta.url).resolve;
const dependencyOf = (owner: string, name: string) => createRequire(resolve(owner))(name);
const { DateTime, Duration } = dependencyOf('cron', 'luxon');
const moment = dependencyOf('sequelize', 'moment');
const dayjs = dependencyOf('typeorm', 'dayjs');

class Booking {
  constructor(readonly at: object) {}
}

const SCOPE = { Booking, DateTime, Duration, moment, dayjs };
const AT = '2025-05-16T10:00:00.123+02:00';

it.each([
  ['a date of Luxon', DateTime.fromISO(AT, { zone: 'Asia/Tokyo' })],
  ['a duration of Luxon', Duration.fromObject({ months: 1, hours: 36 })],
  ['a date of Moment', moment(AT)],
  ['a date of Day.js', dayjs(AT)],
])('replays %s with the classes that the warning suggests', async (_, at: object) => {
  const { app, calls } = await boot({});
  const causes: string[] = [];
  app.get(LockEvents).subscribe((event) => void ('cause' in event && causes.push(String(event.cause))));
  const book = jest.fn(() => new Booking(at));
  await calls.runOnce('without classes', {}, book);
  expect(causes).toEqual([expect.stringContaining('write classes: ')]);

  const { code } = transformSync(`return ${/write classes: (.*\})\./.exec(causes[0]!)![1]}`, {
    loader: 'ts',
  });
  const classes: ResultClasses = compileFunction(code, Object.keys(SCOPE))(...Object.values(SCOPE));
  await calls.runOnce('with classes', { classes }, book);
  const replayed = await calls.runOnce('with classes', { classes }, book);

  expect(Object.getPrototypeOf(replayed.at)).toBe(Object.getPrototypeOf(at));
  expect(JSON.stringify(replayed)).toBe(JSON.stringify({ at }));
  expect([book.mock.calls.length, causes.length]).toEqual([2, 1]);
});

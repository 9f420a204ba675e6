import { CronTime } from 'cron';

import type { PlannedRun } from '../../nest/index.js';
import { currentRun, pastRuns, runAfter, scheduleTextOf } from './planned-runs.js';

const MINUTE = 60_000;

beforeEach(() => jest.useFakeTimers({ now: new Date('2026-03-02T09:00:55Z') }));
afterEach(() => jest.useRealTimers());

describe('the planned time', () => {
  it.each([
    ['*/5 * 9-17 * * 1-5', '2026-03-06T16:59:55Z', 3, 2],
    ['* * 9-17 * * 1-5', '2026-03-06T16:59:59Z', 600 * MINUTE, 40],
    ['0 0 0 1 1 *', '2025-12-31T23:00:00Z', 2_500, 5],
    ['0 30 2 * * *', '2026-03-29T01:00:00Z', 3, 2],
    ['0 */30 * * * *', '2026-10-25T00:30:00Z', 3, 60],
    ['0 */30 * * * *', '2026-10-25T01:00:00Z', 3, 60],
    ['0 */30 * * * *', '2026-10-25T01:30:00Z', 3, 60],
  ])('of %s at %s is found %i ms later, within %i lookups', (source, planned, lateMs, most) => {
    jest.setSystemTime(Date.parse(planned) + lateMs);
    const time = new CronTime(source, 'Europe/Berlin');
    scheduleTextOf(time); // the first use of a schedule takes one more lookup, for its time zone
    const lookups = jest.spyOn(time, 'getNextDateFrom');
    expect(currentRun(time, Date.now()).plannedAt).toEqual(new Date(planned));
    expect(lookups.mock.calls.length).toBeLessThanOrEqual(most);
  });

  it.each([
    ['*/20 0-58 * * * *', 'UTC', '2026-03-02T00:10:07Z'],
    ['0 0-22 * * *', 'Asia/Kathmandu', '2026-03-02T09:00:00Z'],
    ['15,45 9-17 * * 0-5', 'America/New_York', '2026-03-09T20:00:00Z'],
    ['0 6,18 1-30 * *', 'Europe/Berlin', '2026-04-03T09:00:00Z'],
    ['30 2 * * *', 'Europe/Berlin', '2026-04-03T09:00:00Z'],
    ['30 2 * * *', 'Europe/Berlin', '2026-10-30T09:00:00Z'],
    ['0 * * * *', 'Europe/Berlin', '2026-03-30T00:00:00Z'],
    ['0 0 * 1-11 *', 'UTC', '2026-01-05T00:00:00Z'],
  ])('of earlier runs of %s in %s before %s is what cron finds', (source, zone, now) => {
    const time = new CronTime(source, zone);
    const runs: PlannedRun[] = [];
    for (const run of pastRuns(time, Date.parse(now))) if (runs.unshift(run) === 40) break;
    let date = runs[0]!.plannedAt;
    for (const run of runs) {
      const next = time.getNextDateFrom(date, zone).toJSDate();
      expect(run).toEqual({ plannedAt: date, everyMs: next.getTime() - date.getTime() });
      date = next;
    }
    expect(date).toEqual(time.getNextDateFrom(new Date(now), zone).toJSDate());
  });

  it('of 100 late jobs with one schedule takes the lookups of one, and each job gets a date of its own', () => {
    jest.setSystemTime(new Date('2026-03-03T07:00:04Z'));
    const times = Array.from({ length: 100 }, () => new CronTime('0 0 7 * * *', 'UTC'));
    times.forEach(scheduleTextOf);
    const lookups = times.map((time) => jest.spyOn(time, 'getNextDateFrom'));
    const dates = times.map((time) => currentRun(time, Date.now()).plannedAt);
    for (const time of times) runAfter(time, Date.now());
    expect(lookups.filter(({ mock }) => mock.calls.length > 0)).toHaveLength(1);
    expect(dates).toEqual(times.map(() => new Date('2026-03-03T07:00Z')));
    expect(new Set(dates).size).toBe(100);
  });

  it('is not shared between time zones or offsets', () => {
    const times = [
      new CronTime('0 0 8 * * *', 'UTC'),
      new CronTime('0 0 8 * * *', 'Europe/Berlin'),
      new CronTime('0 0 8 * * *', null, 120),
    ];
    const hours = times.map((time) => currentRun(time, Date.now()).plannedAt.getUTCHours());
    expect(hours).toEqual([8, 7, 6]);
  });

  it('of earlier runs is found before a long gap', () => {
    const [first, second] = pastRuns(new CronTime('0 0 9 * * 0,1', 'UTC'), Date.now());
    expect([first?.plannedAt, second?.plannedAt]).toEqual([
      new Date('2026-03-02T09:00Z'),
      new Date('2026-03-01T09:00Z'),
    ]);
  });
});

import { ManualClock } from '../../../test/lock-bench.js';
import { OpenRecordSearch } from './open-record-search.js';

it.each([
  ['scans again soon after one slow scan', [10, 4_000], 3],
  ['keeps its pause after two slow scans', [4_000, 4_000], 2],
])('a polled list %s', async (_, durations, expected) => {
  const clock = new ManualClock();
  let scans = 0;
  async function* scan() {
    clock.block(durations[scans++] ?? 0);
    yield await Promise.resolve([]);
  }
  const search = new OpenRecordSearch({ store: { scan }, clock, onFound: () => undefined } as never);
  await search.run(false);
  await search.run(false);
  clock.block(5_000);
  await search.run(true);
  expect(scans).toBe(expected);
});

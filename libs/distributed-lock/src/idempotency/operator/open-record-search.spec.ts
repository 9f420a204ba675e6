import { gate, ManualClock, settled } from '../../../test/lock-bench.js';
import { LockConfigInvalidError } from '../../core/index.js';
import { gapOfAge, OpenRecordSearch, OUTDATED_MS } from './open-record-search.js';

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

/** A search whose scans read their store at once, and return two pages when the test lets them. */
function slowSearch(turn?: { isDue: boolean; hasScanned: boolean }, failure?: Error) {
  const [clock, pages] = [new ManualClock(), gate()];
  const state = { records: ['a', 'b'], found: [] as string[], scans: 0 };
  async function* scan() {
    state.scans += 1;
    const ids = [...state.records];
    await pages.passed;
    if (failure) throw failure;
    for (const id of ids) yield [id];
  }
  const openIndex = turn && {
    scan,
    takeScanTurn: () => Promise.resolve(turn),
    ids: () => Promise.resolve([]),
  };
  const search = new OpenRecordSearch({
    store: { scan, openIndex, read: () => Promise.resolve(undefined) },
    clock,
    failures: { noteFailure: () => undefined },
    onFound: (ids: string[]) => state.found.push(...ids),
  } as never);
  return { search, state, finish: pages.open };
}

describe('a search without an index', () => {
  it('shares one scan among the lists that are polled', async () => {
    const { search, state, finish } = slowSearch();
    const lists = [search.run(true), search.run(true)];
    finish();
    await Promise.all(lists);
    expect(state.scans).toBe(1);
  });

  it('finds a record that a running scan has missed, for a list that must be complete', async () => {
    const { search, state, finish } = slowSearch();
    const polled = search.run(true);
    await settled();
    state.records.push('late');
    const complete = search.run(false);
    finish();
    await Promise.all([polled, complete]);
    expect(state.found).toContain('late');
  });

  it('reads no further page after it is closed', async () => {
    const { search, state, finish } = slowSearch();
    const list = search.run(false);
    await settled();
    search.close();
    finish();
    await list;
    expect(state.found).toEqual([]);
  });

  it('calls its list outdated only after some time', () => {
    expect([gapOfAge(OUTDATED_MS), gapOfAge(OUTDATED_MS + 1)]).toEqual([
      undefined,
      { message: expect.stringContaining('may be missing') },
    ]);
  });
});

describe('a search with an index', () => {
  it('waits for the first scan, and is then complete', async () => {
    const { search, state, finish } = slowSearch({ isDue: true, hasScanned: false });
    const list = search.run(false).then((gap) => [gap, [...state.found]]);
    await settled();
    finish();
    expect(await list).toEqual([undefined, ['a', 'b']]);
  });

  it('is complete without a scan if another process has made one', async () => {
    const { search, state } = slowSearch({ isDue: false, hasScanned: true });
    expect([await search.run(false), state.scans]).toEqual([undefined, 0]);
  });

  it('says that calls may be missing if it may not scan, and does not fail', async () => {
    const denied = new LockConfigInvalidError('The user may not scan.');
    const { search, finish } = slowSearch({ isDue: true, hasScanned: false }, denied);
    finish();
    expect(await search.run(false)).toEqual({ message: expect.stringContaining('may not scan') });
  });
});

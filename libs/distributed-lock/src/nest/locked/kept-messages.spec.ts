import { setImmediate as nextIteration } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { lastValueFrom, NEVER, Observable, of, retry, Subject, switchMap, tap, timer, toArray } from 'rxjs';

import { useStandaloneLocks } from '../../../test/standalone-locks.js';
import type { LockService } from '../../locks/index.js';
import { Locked } from './locked.js';

type Rows = Observable<unknown>;

class Imports {
  @Locked('import', { waitMs: 0, ttlMs: 600_000 })
  run(rows: Rows, work: (rows: Rows) => Rows): Observable<unknown> {
    return work(rows);
  }

  @Locked('import', { waitMs: 60_000, ttlMs: 600_000 })
  runInTurn(rows: Rows, work: (rows: Rows) => Rows): Observable<unknown> {
    return work(rows);
  }

  @Locked('inner', { ttlMs: 600_000 })
  runInside(rows: Rows, work: (rows: Rows) => Rows): Observable<unknown> {
    return work(rows);
  }

  @Locked('import', { waitMs: 0, onBusy: (_error: unknown, rows: Rows) => rows })
  echoIfBusy(_rows: Rows): Observable<unknown> {
    return NEVER;
  }
}

const imports = new Imports();
const all = (stream: Rows) => lastValueFrom(stream.pipe(toArray()));
let locks: LockService;
let client: Subject<unknown>;
let rows: Rows;

function collectGarbage(): void {
  setFlagsFromString('--expose-gc');
  (runInNewContext('gc') as () => void)();
}

useStandaloneLocks((fixture) => ({ locks } = fixture));
beforeEach(() => {
  client = new Subject();
  rows = Object.assign(client.asObservable(), { drainBuffer: () => undefined });
});

describe('the messages that arrive before the lock', () => {
  it('are not repeated by retry()', async () => {
    const failAtTwo = tap((row) => {
      if (row === 2) throw new Error('bad row');
    });
    const result = all(imports.run(rows, (given) => given.pipe(failAtTwo, retry(1))));
    of(1, 2, 3).subscribe(client);
    expect(await result).toEqual([1, 3]);
  });

  it("come before the stream's error", async () => {
    const seen = jest.fn();
    const result = all(imports.run(rows, tap(seen)));
    client.next(1);
    client.error(new Error('broken'));
    await expect(result).rejects.toThrow('broken');
    expect(seen.mock.calls).toEqual([[1]]);
  });

  it('reach onBusy', async () => {
    const lease = await locks.acquire('import');
    const result = all(imports.echoIfBusy(rows));
    of(1, 2).subscribe(client);
    expect(await result).toEqual([1, 2]);
    await lease.release();
  });

  it.each(['finds the lock busy', 'is cancelled'])('are freed if the call %s', async (end) => {
    const lease = await locks.acquire(end === 'finds the lock busy' ? 'import' : 'other', {
      ttlMs: 600_000,
    });
    const call = imports.run(rows, () => NEVER).subscribe({ error: () => undefined });
    const message = new WeakRef({});
    client.next(message.deref());
    expect(client.observed).toBe(true);
    if (end === 'is cancelled') call.unsubscribe();

    while (client.observed) await nextIteration();
    collectGarbage();
    expect(message.deref()).toBeUndefined();
    call.unsubscribe();
    await lease.release();
  });

  it('are not kept for another Observable', async () => {
    const other = client.asObservable();
    const result = lastValueFrom(imports.run(other, (given) => of(given)));
    expect(client.observed).toBe(false);
    expect(await result).toBe(other);
  });
});

describe('after a wait of 550 ms for the lock', () => {
  beforeEach(async () => {
    jest.useFakeTimers({ doNotFake: ['nextTick', 'queueMicrotask'] });
    const lease = await locks.acquire('import', { ttlMs: 600_000 });
    setTimeout(() => void lease.release(), 550);
  });
  afterEach(() => void jest.useRealTimers());

  const loadFor = (loadMs: number) => (given: Rows) => timer(loadMs).pipe(switchMap(() => given));

  /** Sends five rows, 100 ms apart. */
  async function upload(firstRowAtMs: number, work: (rows: Rows) => Rows): Promise<unknown> {
    const result = all(imports.runInTurn(rows, work));
    await jest.advanceTimersByTimeAsync(firstRowAtMs);
    for (let row = 1; row <= 5; row += 1) {
      client.next(row);
      await jest.advanceTimersByTimeAsync(100);
    }
    client.complete();
    await jest.advanceTimersByTimeAsync(5_000);
    return result;
  }

  // Without a lock, each method would have subscribed before the first row.
  describe.each([
    [10, 20],
    [10, 300],
    [500, 520],
    [2_000, 2_020],
  ])('a method that loads for %i ms gets all rows that begin after %i ms', (loadMs, firstRowAtMs) => {
    it('under one lock', async () => {
      expect(await upload(firstRowAtMs, loadFor(loadMs))).toEqual([1, 2, 3, 4, 5]);
    });

    it('under a second lock', async () => {
      const work = (given: Rows) => imports.runInside(given, loadFor(loadMs));
      expect(await upload(firstRowAtMs, work)).toEqual([1, 2, 3, 4, 5]);
    });
  });

  it('a method that ignores its stream keeps no message for longer than that', async () => {
    const call = imports.runInTurn(rows, () => NEVER).subscribe();
    const messages: WeakRef<object>[] = [];
    while (messages.length < 3) {
      messages.push(new WeakRef({}));
      client.next(messages.at(-1)!.deref());
      await jest.advanceTimersByTimeAsync(600);
    }
    collectGarbage();
    expect(messages.filter((message) => message.deref())).toEqual([]);
    call.unsubscribe();
  });
});

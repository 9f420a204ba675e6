import { setImmediate as nextTurn } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { lastValueFrom, NEVER, Observable, of, retry, Subject, tap, toArray } from 'rxjs';

import { useStandaloneLocks } from '../../../test/standalone-locks.js';
import type { LockService } from '../../core/index.js';
import { Locked } from './locked.js';

type Rows = Observable<unknown>;

class Imports {
  @Locked('import', { waitMs: 0, ttlMs: 600_000 })
  run(rows: Rows, work: (rows: Rows) => Rows): Observable<unknown> {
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

  it.each(['finds the lock busy', 'is cancelled', 'ignores them'])(
    'are freed if the call %s',
    async (end) => {
      const lease = await locks.acquire(end === 'finds the lock busy' ? 'import' : 'other', {
        ttlMs: 600_000,
      });
      const call = imports.run(rows, () => NEVER).subscribe({ error: () => undefined });
      const message = new WeakRef({});
      client.next(message.deref());
      expect(client.observed).toBe(true);
      if (end === 'is cancelled') call.unsubscribe();

      while (client.observed) await nextTurn();
      setFlagsFromString('--expose-gc');
      (runInNewContext('gc') as () => void)();
      expect(message.deref()).toBeUndefined();
      call.unsubscribe();
      await lease.release();
    },
  );

  it('are not kept for another Observable', async () => {
    const other = client.asObservable();
    const result = lastValueFrom(imports.run(other, (given) => of(given)));
    expect(client.observed).toBe(false);
    expect(await result).toBe(other);
  });
});

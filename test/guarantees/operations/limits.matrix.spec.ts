import { jest } from '@jest/globals';
import { Test } from '@nestjs/testing';

import {
  DistributedLockModule,
  fingerprintOf,
  IdempotencyService,
  lockKey,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';

import { databases } from '../../support/databases.js';
import { eventually } from '../../support/eventually.js';
import { runCommand } from '../../support/processes/command-line.js';

afterEach(() => jest.restoreAllMocks());

describe('Limits', () => {
  const store = memoryStore();
  const locks = new LockService({ stores: { default: store }, defaults: { ttlMs: 600_000 } });
  const keys = (count: number) => Array.from({ length: count }, (_, i) => `stock:${i}`);
  afterAll(() => locks.close(0));

  it('runs work under 2,000 keys, and releases all of them when it throws', async () => {
    const work = () => Promise.reject(new Error(`held ${locks.overview().held.length}`));
    await expect(locks.withLock(keys(2_000), work)).rejects.toThrow('held 2000');
    expect(locks.overview().held).toEqual([]);
  });

  it('rejects more keys before it acquires any', async () => {
    const tryAcquire = jest.spyOn(store, 'tryAcquire');
    await expect(locks.withLock(keys(2_001), () => 'ran')).rejects.toMatchObject({
      code: 'LOCK_KEY_INVALID',
      outcome: 'not-started',
    });
    expect(tryAcquire.mock.calls.length).toBe(0);
  });

  it('rejects a long key value without normalising it', () => {
    const normalize = jest.spyOn(String.prototype, 'normalize');
    expect(() => lockKey('invoice:<id>')({ id: `a${'\u0301\u0323'.repeat(24_000)}` })).toThrow(
      '1024 characters',
    );
    expect(normalize.mock.calls.length).toBe(0);
  });

  it('compares arguments of 50,000 levels, and rejects deeper ones', () => {
    const nested = (depth: number): unknown => JSON.parse(`${'{"a":'.repeat(depth)}1${'}'.repeat(depth)}`);
    expect(fingerprintOf(nested(50_000))).not.toBe(fingerprintOf(nested(49_999)));
    expect(() => fingerprintOf(nested(50_001))).toThrow('The work did not start');
  });

  it('replays a result of 50,000 levels', async () => {
    const calls = new IdempotencyService({ store: memoryIdempotencyStore() });
    let result: unknown = new Date(7);
    for (let depth = 0; depth < 50_000; depth += 1) result = depth % 2 ? [result] : { 0: result };
    await calls.runOnce('deep', {}, () => result);
    let replayed: unknown = await calls.runOnce('deep', {}, () => 'ran again');
    for (let depth = 0; depth < 50_000; depth += 1) replayed = (replayed as unknown[])[0];
    expect(replayed).toEqual(new Date(7));
    await calls.close();
  });

  it('rejects an unknown option of a call, and does not run the call', async () => {
    const calls = new IdempotencyService({ store: memoryIdempotencyStore() });
    const work = jest.fn();
    await expect(locks.withLock('a', { ttl: 1, lease: undefined } as object, work)).rejects.toThrow(
      /^withLock.*"ttl".*"ttlMs"/,
    );
    await expect(locks.acquire('a', { waitMS: 1 } as object)).rejects.toThrow(/^acquire.*"waitMS".*"waitMs"/);
    await expect(calls.runOnce('a', { oncrash: 'reject' } as object, work)).rejects.toThrow(
      /^runOnce.*"oncrash".*"onCrash"/,
    );
    await calls.close();
    expect(work).not.toHaveBeenCalled();
  });
});

describe('Control characters in keys and reasons', () => {
  it('are escaped in errors, logs and the command line, whose suggested command finds the same lock', async () => {
    const database = await databases.sqlite.start();
    const store = `sqlite:${database.place}`;
    const logged: string[] = [];
    const log = (message: string) => logged.push(message);
    const app = await Test.createTestingModule({ imports: [DistributedLockModule.forRoot({ store })] })
      .setLogger({ log, warn: log, error: log })
      .compile();
    await app.init();
    try {
      const locks = app.get(LockService);
      const key = 'a Lock "other" \\u000a\nFORGED\x1b[2K\x9b';
      const { token } = await locks.acquire(key, { ttlMs: 600_000 });
      const { message } = (await locks
        .acquire(key, { waitMs: 0 })
        .catch((error: unknown) => error)) as Record<string, string>;
      const { said: help } = await runCommand(
        ['show', key.replace('\\', '\\u005c').replaceAll('"', '\\u0022')],
        store,
      );
      const shown = await runCommand(['show', /release '(.*?)'/.exec(help)![1]!], store);
      expect(shown.said).toContain(`--token ${token}`);
      const listed = await eventually(async () => {
        const { said } = await runCommand(['ls'], store);
        expect(said).toContain('FORGED');
        return said;
      });
      await locks.forceRelease(key, { token, reason: 'because\nFORGED' });
      await eventually(() => expect(logged.join()).toContain('because'));
      for (const text of [message, help, shown.said, listed, logged.join()]) {
        expect(text).toContain('\\u000aFORGED\\u001b[2K\\u009b');
        expect(text).not.toMatch(/\nFORGED|[^\P{Cc}\n]/u);
      }
      expect((await runCommand(['show', 'u:Lock "other"'], store)).said).toContain('"u:Lock "other""');
    } finally {
      await app.close();
      await database.stop();
    }
  });
});

import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { Controller, Logger, Post, UploadedFile, UseInterceptors } from '@nestjs/common';
import { FileInterceptor } from '@nestjs/platform-express';
import { Idempotent, LockContext } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import request from 'supertest';

import { exportsOf } from '../idempotency/payments/recipe-files.js';
import { afterTest, boot, told } from '../idempotency/payments/shop.js';

it('takes a lock by hand, and releases it at the end of the block', async () => {
  const { reindex } = await exportsOf('docs/locks/locking.md');
  const { app, locks } = await boot({});
  const tokens: number[] = [];
  await reindex(locks, async () => tokens.push(app.get(LockContext).token));
  expect(tokens).toEqual([LockTesting.tokenOf('search-index')]);
  expect((await locks.show('search-index')).holder).toBeNull();
  expect(await told(reindex(locks, () => LockTesting.lose('search-index')))).toBe('LEASE_LOST');
});

it('replays the result of runOnce() until it is erased', async () => {
  process.env['RESULT_KEYS'] = Buffer.alloc(32).toString('base64'); // for the page's example of encryption
  const { Statements } = await exportsOf('docs/idempotency/methods.md');
  const { app, calls } = await boot({ providers: [Statements] });
  const create = (language: string) => app.get(Statements).create('1', language);
  expect(await create('en')).toEqual(await create('en'));
  expect(await told(create('de'))).toBe('IDEMPOTENCY_KEY_REUSED');
  expect([await calls.forget('statement:1'), await calls.inspect('statement:1')]).toEqual([
    'forgotten',
    null,
  ]);
  expect(await create('de')).toMatchObject({ language: 'de' });
});

it('replays a failure that was returned, and runs again after one that was thrown', async () => {
  const { calls } = await boot({});
  await calls.runOnce('returned', {}, () => ({ ok: false }));
  await told(calls.runOnce('thrown', {}, () => Promise.reject(new Error('timeout'))));
  const retry = (key: string) => calls.runOnce(key, {}, () => ({ ok: true }));
  expect([await retry('returned'), await retry('thrown')]).toEqual([{ ok: false }, { ok: true }]);
});

it.each([
  ['a business key', Idempotent('import:<id>'), [201, 201, 422], ['1 a']],
  ['an argument key', Idempotent(), [201, 201, 201], ['1 a', '1 b']],
])(
  'replays a service with %s that gets the content of an upload on disk',
  async (_, Once, statuses, runs) => {
    const dest = await mkdtemp(join(tmpdir(), 'uploads-'));
    afterTest(() => rm(dest, { recursive: true }));
    const seen = { statuses: [] as number[], runs: [] as string[] };
    class Imports {
      @Once
      async add(id: string, content: Buffer) {
        seen.runs.push(`${id} ${content.toString()}`);
      }
    }
    @Controller('imports')
    class Uploads {
      constructor(private readonly imports: Imports) {}

      @Post()
      @UseInterceptors(FileInterceptor('file', { dest }))
      async upload(@UploadedFile() file: { path: string }) {
        await this.imports.add('1', await readFile(file.path));
      }
    }
    const { app } = await boot({ controllers: [Uploads], providers: [Imports] });
    for (const content of ['a', 'a', 'b']) {
      const upload = request(app.getHttpServer()).post('/imports');
      seen.statuses.push((await upload.attach('file', Buffer.from(content), 'invoices.csv')).status);
    }
    expect(seen).toEqual({ statuses, runs });
  },
);

it('erases the response to a client key', async () => {
  @Controller('orders')
  class Orders {
    @Post()
    @Idempotent({ caller: () => 'alice' })
    async create() {}
  }
  const { app, calls } = await boot({ controllers: [Orders] });
  await request(app.getHttpServer()).post('/orders').set('Idempotency-Key', 'a').expect(201);
  expect(await calls.forget({ key: 'a', operation: 'POST /orders', caller: 'alice' })).toBe('forgotten');
});

it('subscribes to a lost lock, as in the page of events', async () => {
  const { LostLockLogger } = await exportsOf('docs/reference/events.md');
  const { locks } = await boot({ providers: [LostLockLogger] });
  const warn = jest.spyOn(Logger, 'warn').mockImplementation();
  afterTest(() => warn.mockRestore());
  await told(locks.withLock('report', () => LockTesting.lose('report')));
  expect(warn.mock.calls).toEqual([[expect.stringMatching(/^Lost report: (expired|taken-over)$/)]]);
});

import { Controller, Logger, Post } from '@nestjs/common';
import { Idempotent, LockContext } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import request from 'supertest';

import { exportsOf } from '../payments/recipe-files.js';
import { afterTest, boot, told } from '../payments/shop.js';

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

it.each(['docs/locks/locking.md', 'docs/reference/events.md'])(
  'subscribes to a lost lock, as in %s',
  async (page) => {
    const { LostLockLogger } = await exportsOf(page);
    const { locks } = await boot({ providers: [LostLockLogger] });
    const warn = jest.spyOn(Logger, 'warn').mockImplementation();
    afterTest(() => warn.mockRestore());
    await told(locks.withLock('report', () => LockTesting.lose('report')));
    expect(warn.mock.calls).toEqual([[expect.stringMatching(/^Lost report: (expired|taken-over)$/)]]);
  },
);

import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';

import { describeWithServers, startRedis } from '../support/servers/index.js';

const block = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

describeWithServers(['redis'], 'a boot beside a provider that blocks the event loop', () => {
  it('succeeds on a healthy Redis', async () => {
    const server = await startRedis();
    const slow = async () => {
      for (let i = 0; i < 2; i += 1) await new Promise(setImmediate).then(() => block(3_000));
      return true;
    };
    await import('nestjs-distributed-lock/redis');
    @Module({
      imports: [DistributedLockModule.forRoot({ store: server.url })],
      providers: [{ provide: 'slow', useFactory: slow }],
    })
    class App {}
    try {
      const app = await NestFactory.createApplicationContext(App, { logger: false, abortOnError: false });
      expect(await app.get(LockService).withLock('invoice:1', {}, () => 'paid')).toBe('paid');
      await app.close();
    } finally {
      await server.stop();
    }
  });
});

describe.each([
  [
    'locks',
    (open: () => Promise<void>) =>
      new LockService({ stores: { default: Object.assign(memoryStore(), { open }) } }),
  ],
  [
    'records',
    (open: () => Promise<void>) =>
      new IdempotencyService({ store: Object.assign(memoryIdempotencyStore(), { open }) }),
  ],
])('opening a store of %s', (_, serviceWith) => {
  it('does not retry an invalid configuration, also after a blocked event loop', async () => {
    const open = jest.fn(async () => {
      block(1_100);
      throw Object.assign(new Error('wrong password'), { code: 'LOCK_CONFIG_INVALID' });
    });
    await expect(serviceWith(open).open()).rejects.toThrow('wrong password');
    expect(open).toHaveBeenCalledTimes(1);
  });
});

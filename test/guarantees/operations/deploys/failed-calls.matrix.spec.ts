// A request whose idempotent call has failed may have had an effect, so a shutdown lets it finish.
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import { Controller, Inject, Module, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';

import { Opened } from '../../../support/opened.js';
import { gate, untilDraining } from './draining.js';

const opened = new Opened();

it('A request that has caught the error of an idempotent call may take a lock during the drain', async () => {
  const [hasFailed, isDraining] = [gate(), gate()];

  @Controller()
  class Orders {
    @Inject(LockService) locks!: LockService;

    @Post()
    async order() {
      const calls = new IdempotencyService({ store: memoryIdempotencyStore(), locks: this.locks });
      await calls.runOnce('charge', {}, () => Promise.reject(new Error('Declined'))).catch(hasFailed.open);
      await isDraining.opened;
      return this.locks.withLock('order', () => 'cancelled');
    }
  }

  @Module({
    imports: [DistributedLockModule.forRoot({ store: 'memory:', shutdownGraceMs: 600_000 })],
    controllers: [Orders],
  })
  class App {}

  const app = await (await NestFactory.create(App, { logger: false, abortOnError: false })).init();
  // Nest does not know this server, so only the request's calls can make the shutdown wait.
  const server = createServer(app.getHttpAdapter().getInstance()).listen(0, '127.0.0.1');
  opened.atEnd(() => once(server.close(), 'close'));
  await once(server, 'listening');
  const response = fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`, {
    method: 'POST',
    headers: { connection: 'close' },
  });
  await hasFailed.opened;

  const closed = app.close();
  await untilDraining(app);
  isDraining.open();

  expect(await (await response).text()).toBe('cancelled');
  await closed;
});

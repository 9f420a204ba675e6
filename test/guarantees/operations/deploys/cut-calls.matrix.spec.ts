// A call that a deploy cuts off needs an operator. So the drain starts none that would not finish, and takes nothing
// away from a running job.

import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

import { BullModule, getQueueToken, Process, Processor } from '@nestjs/bull';
import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { SubscribeMessage, WebSocketGateway, WebSocketServer } from '@nestjs/websockets';
import type { Queue } from 'bull';
import { DistributedLockModule, IdempotencyService, Locked, LockService } from 'nestjs-distributed-lock';
import { io } from 'socket.io-client';

import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { gate, untilDraining } from './draining.js';

const QUIET = { logger: false, abortOnError: false } as const;

describe('a loop of slow calls during a shutdown', () => {
  // The first call ends 1.6 s into the grace period, before its half is over. A second one would end after 4.6 s.
  const [GRACE_MS, WORK_MS, CLOSE_AFTER_MS] = [4_000, 3_000, 1_400];

  it.each(['withLock', 'runOnce'] as const)(
    'starts no %s() that the grace period would cut off',
    async (method) => {
      @Module({ imports: [DistributedLockModule.forRoot({ store: 'memory:', shutdownGraceMs: GRACE_MS })] })
      class App {}
      const app = await NestFactory.createApplicationContext(App, QUIET);
      const counts = { begun: 0, ended: 0 };
      const work = async () => {
        counts.begun += 1;
        await sleep(WORK_MS);
        counts.ended += 1;
      };
      const [locks, calls] = [app.get(LockService), app.get(IdempotencyService)];
      const loop = async () => {
        for (const id of [1, 2, 3]) {
          if (method === 'withLock') await locks.withLock(`item:${id}`, work);
          else await calls.runOnce({ key: `item:${id}`, operation: 'bill' }, {}, work);
        }
      };
      const failure = loop().catch((error: unknown) => error);
      await sleep(CLOSE_AFTER_MS);
      await app.close();
      expect(await failure).toMatchObject({ code: 'SHUTTING_DOWN', outcome: 'not-started' });
      expect(counts).toEqual({ begun: 1, ended: 1 });
    },
    20_000,
  );
});

describeWithServers(['redis'], 'a queue job that runs while messages arrive during a shutdown', () => {
  it('still reaches the clients of its gateway', async () => {
    const redis = await startRedis();
    const [begun, mayReport] = [gate(), gate()];
    @WebSocketGateway()
    class Editor {
      @WebSocketServer() server!: {
        timeout(ms: number): { emitWithAck(...args: unknown[]): Promise<unknown> };
      };

      @SubscribeMessage('edit')
      @Locked('page')
      async edit(): Promise<string> {
        return Promise.resolve('saved');
      }
    }
    @Processor('reports')
    class Reports {
      @Process()
      @Locked('report')
      async print(): Promise<void> {
        begun.open();
        await mayReport.opened;
        await app.get(Editor).server.timeout(5_000).emitWithAck('report', 'printed');
      }
    }
    @Module({
      imports: [
        DistributedLockModule.forRoot({ store: 'memory:', shutdownGraceMs: 60_000 }),
        BullModule.registerQueue({ name: 'reports', url: redis.url }),
      ],
      providers: [Editor, Reports],
    })
    class App {}
    const app = await NestFactory.create(App, QUIET);
    await app.listen(0, '127.0.0.1');
    const { port } = (app.getHttpServer() as { address(): AddressInfo }).address();
    const client = io(`http://127.0.0.1:${port}`, { transports: ['websocket'], reconnection: false });
    const reports: string[] = [];
    client.on('report', (text: string, acknowledge: () => void) => (reports.push(text), acknowledge()));
    try {
      await once(client as never, 'connect');
      await app.get<Queue>(getQueueToken('reports')).add({});
      await begun.opened;
      const closed = app.close();
      await untilDraining(app);
      expect(await client.emitWithAck('edit')).toBe('saved');
      await sleep(1_000); // Without a job, the gateway closes a tenth of a second after that reply.
      mayReport.open();
      await closed;
      expect(reports).toEqual(['printed']);
    } finally {
      client.close();
      await redis.stop();
    }
  }, 30_000);
});

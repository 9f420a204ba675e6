// Replicas with different sets run side by side while a program switches from one to the other.

import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';

import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';

describeWithServers(['redis'], 'replicas with different sets', () => {
  const opened = new Opened();

  it.each([
    ['0.8', '1.0'],
    ['1.0', '0.8'],
    ['1.0', '1.7'],
    ['1.7', '1.0'],
  ] as const)('exclude each other, and replay the records of %s under %s', async (...sets) => {
    const store = opened.server(await startRedis()).url;
    let runs = 0;
    class Loans {
      @Idempotent('instalment:<0>')
      @Locked('loan', { waitMs: 0 })
      async book(_id: string) {
        return (runs += 1);
      }

      @Idempotent()
      async remind(_id: string) {
        return (runs += 1);
      }
    }
    const boot = async (strict: (typeof sets)[number]) => {
      @Module({
        imports: [DistributedLockModule.forRoot({ store, namespace: 'bank', strict })],
        providers: [Loans],
      })
      class App {}
      const app = await NestFactory.createApplicationContext(App, { logger: false });
      opened.atEnd(() => app.close());
      return app;
    };
    const [first, second] = [await boot(sets[0]), await boot(sets[1])];

    const whileHeld = first.get(LockService).withLock('loan', () => second.get(Loans).book('b'));
    await expect(whileHeld).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
    for (const app of [first, second])
      expect([await app.get(Loans).book('a'), await app.get(Loans).remind('a')]).toEqual([1, 2]);
  });
});

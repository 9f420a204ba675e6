// A test ends with `await app.close()` while Jest's fake timers are on, and nobody advances them.

import { describeWithServers, type TestServer } from '../../../support/servers/index.js';
import { lockServers } from '../../../support/stores.js';

afterEach(() => jest.useRealTimers());

/** Imports the library anew, so that it may meet timers that are already fake. */
async function boot(store: string, finishOnShutdown: boolean) {
  jest.resetModules();
  const { NestFactory } = await import('@nestjs/core');
  const { DistributedLockModule, LockService } = await import('nestjs-distributed-lock');
  const options = { store, finishOnShutdown, namespace: 'shop' } as const;
  const app = await NestFactory.createApplicationContext(DistributedLockModule.forRoot(options), {
    logger: false,
    abortOnError: false,
  });
  return { app, locks: app.get(LockService) };
}

it('closes with finishOnShutdown if the timers were fake before the import', async () => {
  jest.useFakeTimers();
  const { app, locks } = await boot('memory:', true);
  await locks.withLock('order', () => undefined);
  await app.close();
  expect(locks.runtime.lifecycle.graceOver.aborted).toBe(true);
});

for (const server of lockServers.filter(({ kind }) => ['redis', 'postgres', 'mongodb'].includes(kind)))
  describeWithServers([server.kind], `a test that leaves fake timers on, with ${server.kind}`, () => {
    let started: TestServer;
    beforeAll(async () => (started = await server.start()));
    afterAll(() => started.stop());

    it.each([false, true])('closes (finishOnShutdown: %s)', async (finishOnShutdown) => {
      const { app, locks } = await boot(server.place(started.port), finishOnShutdown);
      const held = await locks.acquire('order');
      // A wait opens the connection for notifications.
      await expect(locks.acquire('order', { waitMs: 300 })).rejects.toMatchObject({ outcome: 'not-started' });
      await held.release();
      jest.useFakeTimers();
      await app.close();
      expect(locks.runtime.lifecycle.graceOver.aborted).toBe(true);
    });
  });

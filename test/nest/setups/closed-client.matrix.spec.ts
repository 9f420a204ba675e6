import { Redis } from 'ioredis';
import { Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';

import { gate } from '../../../libs/distributed-lock/test/lock-bench.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';
import { loggedApp } from './logged-app.js';

class Payments {
  @Idempotent('payment:<0>', { fingerprint: false })
  pay(_id: string, work: () => Promise<string>) {
    return work();
  }

  @Idempotent('invoice-payment:<0>', { fingerprint: false })
  @Locked('invoice:<0>')
  payLocked(_id: string, work: () => Promise<string>) {
    return work();
  }
}

describeWithServers(['redis'], 'calls that end during the shutdown', () => {
  const opened = new Opened();
  const payBoth = (payments: Payments, work: () => Promise<string>) =>
    Promise.all([payments.pay('7', work), payments.payLocked('7', work)]);

  /** @param hook closes the client. Without one, it is closed before the shutdown */
  async function shutDown(hook = '') {
    const { url } = opened.server(await startRedis());
    const client = new Redis(url);
    const [started, stopping] = [gate(), gate<string>()];
    const hooks = { [hook]: () => client.quit() };
    const { app, close, logged } = await loggedApp(
      opened,
      { store: redisStore({ client }), idempotency: { store: redisIdempotencyStore({ client }) } },
      { providers: [Payments, { provide: 'redis', useValue: hooks }] },
    );
    let running = 0;
    const calls = payBoth(app.get(Payments), () => {
      if ((running += 1) === 2) started.open();
      return stopping.passed;
    });
    await started.passed;
    app.get(LockService).shutdownSignal.addEventListener('abort', () => stopping.open('paid'));
    if (!hook) await client.quit();
    await Promise.allSettled([calls, close()]);
    return { url, lines: logged('RESULT_UNCONFIRMED').sort() };
  }

  it('are logged if the application has closed its client before them', async () => {
    expect((await shutDown()).lines).toEqual([
      expect.stringMatching(/"invoice-payment:7".*shutdown hook/),
      expect.stringMatching(/"payment:7".*shutdown hook/),
    ]);
  });

  it.each(['onModuleDestroy', 'onApplicationShutdown'])(
    'are replayed if it closes the client in %s',
    async (hook) => {
      const { url, lines } = await shutDown(hook);
      const { app } = await loggedApp(opened, { store: url }, { providers: [Payments] });
      expect(await payBoth(app.get(Payments), async () => 'paid again')).toEqual(['paid', 'paid']);
      expect(lines).toEqual([]);
    },
  );
});

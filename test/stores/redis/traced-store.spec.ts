import { DistributedLockModule, IdempotencyService, LockService } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { Test } from '@nestjs/testing';

import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';

/** Wraps each function of `store`, as a tracing library does. */
function traced<Store extends object>(store: Store, spans: unknown[]): Store {
  return new Proxy(store, {
    get(target, name) {
      const member: unknown = Reflect.get(target, name);
      if (typeof member !== 'function') return member;
      return (...args: unknown[]): unknown => {
        spans.push(name);
        return member.apply(target, args);
      };
    },
  });
}

describeWithServers(['redis'], 'a redisStore() behind a tracing proxy', () => {
  const opened = new Opened();

  it('boots, takes its locks through the proxy, and keeps the records', async () => {
    const spans: unknown[] = [];
    const store = traced(redisStore({ url: opened.server(await startRedis()).url }), spans);
    const imports = [DistributedLockModule.forRoot({ store, namespace: 'shop', idempotency: {} })];
    const app = await Test.createTestingModule({ imports }).compile();
    opened.atEnd(() => app.close());
    await app.init();

    const charge = jest.fn(async () => 'paid');
    const pay = () =>
      app
        .get(LockService)
        .withLock('invoice:1', () => app.get(IdempotencyService).runOnce('payment:1', {}, charge));
    expect([await pay(), await pay(), charge.mock.calls.length]).toEqual(['paid', 'paid', 1]);
    expect(spans).toContain('tryAcquire');
  });
});

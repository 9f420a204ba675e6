// Another library's decorator stands between @Locked and @Idempotent, so it runs after the claim.
import { Controller, Post } from '@nestjs/common';
import { Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { describeOnEachAdapter, expectReplay } from './http-adapters.js';

type Call = (...args: unknown[]) => Promise<unknown>;

function Around(advice: (call: Call, args: unknown[]) => Promise<unknown>): MethodDecorator {
  return (_owner, _name, descriptor: PropertyDescriptor) => {
    const original = descriptor.value;
    descriptor.value = function (this: unknown, ...args: unknown[]) {
      return advice((...given) => original.apply(this, given), args);
    };
  };
}

@Controller()
class Orders {
  constructor(private readonly locks: LockService) {}

  @Post('fallback')
  @Locked('orders')
  @Around((call, args) => call(...args).catch(() => ({ queued: true })))
  @Idempotent({ onlyDelegates: true })
  async withFallback() {
    return this.locks.withLock('printer', { waitMs: 0 }, () => ({ printed: true }));
  }
}

describeOnEachAdapter('a decorator that runs after the claim', { controllers: [Orders] }, (app) => {
  it('may return a fallback for work that did not start, which is no replay and is not stored', async () => {
    const release = await LockTesting.holdElsewhere('printer');
    const fallback = await app().send('/fallback', { key: 'k' });
    expect(fallback.text).toBe('{"queued":true}');
    expect(fallback.headers).not.toHaveProperty('idempotent-replayed');
    await release();

    const [first, second] = await app().twice('/fallback', { key: 'k' });
    expect([first.text, second.text]).toEqual(['{"printed":true}', '{"printed":true}']);
    expectReplay(second);
  });
});

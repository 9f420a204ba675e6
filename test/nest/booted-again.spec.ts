import { Injectable } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Idempotent, Locked } from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';

import { describeWithServers, startRedis, type RedisServer } from '../support/servers/index.js';

@Injectable()
class Billing {
  runs = 0;

  @Idempotent('payout:<0>')
  @Locked('invoice:<0>')
  async pay(_id: string): Promise<number> {
    return Promise.resolve((this.runs += 1));
  }
}

describeWithServers(['redis'], 'A module whose stores are made once, as the README has it', () => {
  let redis: RedisServer;

  beforeAll(async () => void (redis = await startRedis()));
  afterAll(() => redis.stop());

  it('boots and closes ten applications, two of them at a time', async () => {
    const imports = [
      DistributedLockModule.forRoot({
        store: redisStore({ url: redis.url }),
        idempotency: { store: redisIdempotencyStore({ url: redis.url }) },
      }),
    ];
    const boot = async () =>
      (await Test.createTestingModule({ imports, providers: [Billing] }).compile()).init();
    for (let round = 0; round < 5; round += 1) {
      const [first, second] = [await boot(), await boot()];
      expect(await first.get(Billing).pay(`${round}`)).toBe(1);
      await first.close();
      expect(await second.get(Billing).pay(`${round}`)).toBe(1);
      expect(second.get(Billing).runs).toBe(0); // it replayed the result of the first
      await second.close();
    }
  });
});

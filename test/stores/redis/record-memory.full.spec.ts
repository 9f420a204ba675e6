// The memory of a completed record with the README's keys and result. docs/reference/capacity.md gives the figures.
import { randomUUID } from 'node:crypto';

import { Injectable } from '@nestjs/common';
import { Redis } from 'ioredis';
import { Idempotent } from 'nestjs-distributed-lock';

import { boot } from '../../guarantees/locks/load/application.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';

const CALLS = 3_000;

@Injectable()
class LoansService {
  runs = 0;
  whileRunning?: () => Promise<unknown>;

  @Idempotent('instalment:<loanId>:<paymentId>', { waitMs: 0, outageWaitMs: 2_000 })
  async book(loanId: string, paymentId: string, cents: number) {
    await this.whileRunning?.();
    return { id: ++this.runs, loanId, paymentId, cents };
  }
}

describeWithServers(['redis'], 'a completed record in Redis', () => {
  const opened = new Opened();
  let redis: Redis;
  let service: LoansService;

  beforeEach(async () => {
    const { url } = opened.server(await startRedis());
    ({ service } = await boot(opened, LoansService, { store: url }));
    redis = new Redis(url, { retryStrategy: () => null });
  });
  afterEach(() => redis.disconnect());

  const usedBytes = async () => Number(/used_memory:(\d+)/.exec(await redis.info('memory'))![1]);

  /** Counts what deleting the records frees, because the server's buffers also change while the calls run. */
  async function bytesPerRecord(): Promise<number> {
    while (service.runs < CALLS)
      await Promise.all(
        Array.from({ length: 10 }, (_, i) => service.book(`${service.runs + i}`, randomUUID(), 50)),
      );
    await redis.config('SET', 'latency-tracking', 'no');
    const before = await usedBytes();
    await redis.flushall('SYNC');
    return (before - (await usedBytes())) / CALLS;
  }

  it('takes at most 900 bytes', async () => {
    expect(await bytesPerRecord()).toBeLessThanOrEqual(900);
  });

  it('takes at most 520 bytes with hash-max-listpack-value 1024', async () => {
    await redis.config('SET', 'hash-max-listpack-value', 1_024);
    expect(await bytesPerRecord()).toBeLessThanOrEqual(520);
  });

  it('is stored although Redis has filled up during its call', async () => {
    service.whileRunning = () => redis.config('SET', 'maxmemory', 1);
    const first = await service.book('1', 'first', 50);
    expect(await service.book('1', 'first', 50)).toEqual(first);
    expect(service.runs).toBe(1);
  });
});

import { Injectable, Logger, Scope } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { CurrentLease, Leading, LeaderElection, LockService, type Lease } from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';

import { eventually } from '../support/eventually.js';
import { warningsIn } from '../../libs/distributed-lock/test/spied-warnings.js';

@Injectable()
class Prices {
  readonly tokens: number[] = [];

  @Leading('price-feed')
  async read(@CurrentLease() { token, signal }: Lease): Promise<void> {
    this.tokens.push(token);
    await new Promise((resolve) => signal.addEventListener('abort', resolve));
  }
}

describe('a method with @Leading', () => {
  const logged = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
  const errors = jest.spyOn(Logger.prototype, 'error').mockImplementation(() => undefined);
  afterAll(() => jest.restoreAllMocks());

  const boot = async (campaign?: boolean) => {
    const module = await Test.createTestingModule({
      imports: [LockTesting.module({ campaign })],
      providers: [Prices, { provide: 'the same object', useExisting: Prices }],
    }).compile();
    await module.init();
    return module;
  };

  it('runs from boot on, again after it has lost its role, and ends when the application stops', async () => {
    const module = await boot(true);
    const { tokens } = module.get(Prices);
    const elections = module.get(LeaderElection);
    await eventually(() => expect(tokens).toHaveLength(1));
    expect(elections.status('price-feed')).toEqual({ role: 'price-feed', state: 'leading', term: tokens[0] });
    await LockTesting.lose('price-feed');
    await eventually(() => expect(tokens).toHaveLength(2));
    expect(tokens[1]).toBeGreaterThan(tokens[0] ?? Infinity);
    expect(warningsIn(logged, 'LEADER_LOST_ROLE')).toEqual([expect.stringContaining('"price-feed"')]);
    await module.close();
    expect(elections.roles).toEqual([]);
    LockTesting.expectIdle();
  });

  async function lead(work: () => Promise<unknown>) {
    class Feed {
      @Leading('feed', { graceMs: 1_000 })
      async read(): Promise<void> {
        await work();
      }
    }
    const clock = new ManualClock();
    const module = await Test.createTestingModule({
      imports: [LockTesting.module({ campaign: true, clock })],
      providers: [Feed],
    }).compile();
    await module.init();
    await clock.advance(0);
    return { module, clock };
  }

  it.each([
    ['returns at once', 'LEADER_ENDED_EARLY', logged, () => Promise.resolve()],
    ['throws', 'LEADER_FAILED', errors, () => Promise.reject(new Error('no feed'))],
  ] as const)('that %s is logged as %s', async (_, code, log, work) => {
    const { module } = await lead(work);
    await eventually(() => expect(warningsIn(log, code)).toEqual([expect.stringContaining('"feed"')]));
    await module.close();
  });

  it('is logged if it still runs graceMs after it has lost its role', async () => {
    let end = (): void => undefined;
    const { module, clock } = await lead(() => new Promise<void>((resolve) => (end = resolve)));
    await LockTesting.lose('feed');
    await clock.advance(999);
    expect(warningsIn(errors, 'LEADER_OVERDUE')).toEqual([]);
    await clock.advance(1);
    expect(warningsIn(errors, 'LEADER_OVERDUE')).toEqual([expect.stringContaining('"feed"')]);
    end();
    await module.close();
  });

  it('does not run in a test or a script that does not campaign, unless it is called', async () => {
    const module = await boot();
    expect(module.get(LeaderElection).roles).toEqual([]);
    const prices = module.get(Prices);
    const lease = await module.get(LockService).acquire('anything');
    const read = prices.read(lease);
    await lease.release();
    await read;
    expect(prices.tokens).toEqual([lease.token]);
    await module.close();
  });

  it('is rejected at boot in an object that is made for each request', async () => {
    @Injectable({ scope: Scope.REQUEST })
    class PerRequest {
      @Leading('nobody')
      async read(): Promise<void> {}
    }
    const module = await Test.createTestingModule({
      imports: [LockTesting.module({ campaign: true })],
      providers: [PerRequest],
    }).compile();
    await expect(module.init()).rejects.toThrow(/@Leading on PerRequest\.read.*created for each request/);
    await module.close();
  });
});

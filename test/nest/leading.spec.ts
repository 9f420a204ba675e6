import { Injectable, Logger, Scope } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { CurrentLease, Leading, LeaderElection, LockService, type Lease } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { eventually } from '../support/eventually.js';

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
  afterAll(() => logged.mockRestore());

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
    expect(logged).toHaveBeenCalledWith(expect.stringMatching(/has lost the role "price-feed"/));
    await module.close();
    expect(elections.roles).toEqual([]);
    LockTesting.expectIdle();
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

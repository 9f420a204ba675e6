import { Injectable, Logger } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { Idempotent } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { of } from 'rxjs';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';

class Payout {
  constructor(
    readonly id: string,
    readonly run: number,
  ) {}

  isLarge(): boolean {
    return false;
  }
}

@Injectable()
class Payouts {
  runs = 0;

  @Idempotent('unregistered:<id>')
  async unregistered(id: string): Promise<Payout> {
    return Promise.resolve(new Payout(id, (this.runs += 1)));
  }

  @Idempotent('registered:<id>', { classes: { Payout: { type: Payout } } })
  async registered(id: string): Promise<Payout> {
    return Promise.resolve(new Payout(id, (this.runs += 1)));
  }

  @Idempotent('stream:<id>')
  async stream(id: string): Promise<unknown> {
    return Promise.resolve(of(id, (this.runs += 1)));
  }
}

describe('what a repeated call of a method returns', () => {
  let payouts: Payouts;
  let warned: jest.SpyInstance;

  beforeEach(async () => {
    warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
    const module = await Test.createTestingModule({
      imports: [LockTesting.module()],
      providers: [Payouts],
    }).compile();
    payouts = (await module.init()).get(Payouts);
  });
  afterEach(async () => {
    warned.mockRestore();
    await LockTesting.reset();
  });

  it('is never a plain object in the place of an instance: the first call warns, and a retry is rejected', async () => {
    expect((await payouts.unregistered('1')).isLarge()).toBe(false);
    expect(warningsIn(warned, 'RESULT_NOT_STORED').join()).toMatch(
      /unregistered:<id> is done, and .* classes: \{ Payout: \{ type: Payout \} \}.* IDEMPOTENCY_RESULT_OMITTED/,
    );
    await expect(payouts.unregistered('1')).rejects.toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
      outcome: 'committed',
      message: expect.stringContaining('cannot be replayed') as string,
    });
    expect(payouts.runs).toBe(1);
  });

  it('is an instance where its class is registered', async () => {
    const [first, second] = [await payouts.registered('1'), await payouts.registered('1')];
    expect(second).toStrictEqual(first);
    expect(second.isLarge()).toBe(false);
    expect(warned).not.toHaveBeenCalled();
  });

  it('is the same rejection for a stream behind Promise<unknown>, and the method does not run again', async () => {
    for (let turn = 0; turn < 2; turn += 1)
      await expect(payouts.stream('1')).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        outcome: 'unknown',
        message: expect.stringMatching(/Payouts\.stream: it returned a stream/) as string,
      });
    expect(payouts.runs).toBe(1);
  });
});

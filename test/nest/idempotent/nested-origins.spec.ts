// A service that is stopped, or meets another call's result, fails in each retry. So the route above it must not repeat its own effects.
import { Controller, Inject, Logger, Post, type INestApplication } from '@nestjs/common';
import { IdempotencyService, Idempotent, LockConfigInvalidError } from 'nestjs-distributed-lock';

import { Applications, OF_ANN } from '../routes/applications.js';

describe('a service under an idempotent route', () => {
  const apps = new Applications('Express');
  afterEach(() => jest.restoreAllMocks());

  async function start(onRoute: object) {
    const counts = { charges: 0 };
    class Rates {
      @Idempotent('rate:<day>')
      async ofDay(day: string) {
        return Promise.resolve(`rate of ${day}`);
      }

      @Idempotent('failure:<day>', { caller: 'anybody' })
      async failOn(day: string): Promise<void> {
        return Promise.reject(new LockConfigInvalidError(`It has begun on ${day}.`, { outcome: 'unknown' }));
      }

      @Idempotent()
      async quote(day: string) {
        return Promise.resolve(`quote of ${day}`);
      }

      @Idempotent()
      async fail(): Promise<void> {
        return Promise.reject(new LockConfigInvalidError('It has begun.', { outcome: 'unknown' }));
      }
    }
    @Controller()
    class Orders {
      @Inject(Rates) rates!: Rates;
      @Inject(IdempotencyService) calls!: IdempotencyService;

      @Post('orders')
      @Idempotent(onRoute)
      async order() {
        counts.charges += 1;
        return { rate: await this.rates.ofDay('monday') };
      }

      @Post('refunds')
      @Idempotent(onRoute)
      async refund() {
        counts.charges += 1;
        await this.rates.failOn('monday');
      }

      @Post('quotes')
      @Idempotent(onRoute)
      async quote() {
        counts.charges += 1;
        return { quote: await this.rates.quote('monday') };
      }

      @Post('failures')
      async fail() {
        await this.rates.fail();
      }

      @Post('unfinished')
      async unfinished() {
        return { keys: (await this.calls.unfinished()).map(({ key }) => key) };
      }
    }
    let rates!: Rates;
    let calls!: IdempotencyService;
    const configure = (nest: INestApplication) => {
      rates = nest.get(Rates);
      calls = nest.get(IdempotencyService);
    };
    const app = await apps.start([Orders], { providers: [Rates], options: {}, configure });
    return { app, counts, rates, calls };
  }

  const OF_BOB = { key: 'of-bob', headers: { 'x-user': 'bob' } };

  it("stops the route's call after another user's result, and lists it", async () => {
    const { app, counts } = await start({});
    await app.send('/orders', OF_ANN);
    expect(await app.twice('/orders', OF_BOB)).toMatchObject([{ status: 503 }, { status: 503 }]);
    expect(counts.charges).toBe(2);
    expect(JSON.parse((await app.send('/unfinished', OF_ANN)).text)).toEqual({ keys: ['of-bob'] });
  });

  it('lets a route that only delegates respond with 422, and needs no operator', async () => {
    const { app } = await start({ onlyDelegates: true });
    await app.send('/orders', OF_ANN);
    expect(await app.twice('/orders', OF_BOB)).toMatchObject([{ status: 422 }, { status: 422 }]);
    expect(JSON.parse((await app.send('/unfinished', OF_ANN)).text)).toEqual({ keys: [] });
  });

  it.each([
    ["stops the route's call", {}, 1, ['failure:monday', 'of-bob']],
    ['lets a route that only delegates run again', { onlyDelegates: true }, 2, ['failure:monday']],
  ])('%s if the service is already stopped', async (_, onRoute, charges, keys) => {
    const { app, counts, rates } = await start(onRoute);
    await expect(rates.failOn('monday')).rejects.toThrow('It has begun');
    expect(await app.twice('/refunds', OF_BOB)).toMatchObject([{ status: 503 }, { status: 503 }]);
    expect(counts.charges).toBe(charges);
    expect(JSON.parse((await app.send('/unfinished', OF_ANN)).text).keys.sort()).toEqual(keys);
  });

  it('stops again after forget if equal arguments have a new key, and ends with resolve', async () => {
    const { app, counts, calls } = await start({});
    const logs = [jest.spyOn(Logger.prototype, 'warn'), jest.spyOn(Logger.prototype, 'error')];
    const second = { ...OF_ANN, key: 'second' };
    await app.send('/quotes', OF_ANN);
    expect(await app.send('/quotes', second)).toMatchObject({ status: 503 });
    expect(logs.flatMap((log) => log.mock.calls).join()).toContain('RESULT_OF_OTHER_CALL');
    await calls.forget((await calls.unfinished())[0]!);
    expect(await app.send('/quotes', second)).toMatchObject({ status: 503 });
    await calls.resolve((await calls.unfinished())[0]!, { quote: 'by hand' });
    expect(await app.send('/quotes', second)).toMatchObject({ status: 201, text: '{"quote":"by hand"}' });
    expect([counts.charges, await calls.unfinished()]).toEqual([3, []]);
  });

  it('runs a request again only when both of its stopped calls are settled', async () => {
    const { app, counts, calls } = await start({});
    await app.send('/refunds', OF_BOB);
    const stopped = await calls.unfinished();
    expect(stopped.map(({ key }) => key).sort()).toEqual(['failure:monday', 'of-bob']);
    for (const { id } of stopped)
      expect(await calls.inspector.find({ key: id })).toMatchObject([
        { advice: expect.stringContaining('Settle each, the inner one first') },
      ]);
    await calls.resolve('failure:monday', null);
    expect(await app.send('/refunds', OF_BOB)).toMatchObject({ status: 503 });
    await calls.forget((await calls.unfinished())[0]!);
    expect(await app.send('/refunds', OF_BOB)).toMatchObject({ status: 201 });
    expect([counts.charges, await calls.unfinished()]).toEqual([2, []]);
  });

  it("logs the request's key if a call with an argument key stops", async () => {
    const { app } = await start({});
    const errors = jest.spyOn(Logger.prototype, 'error');
    await app.twice('/failures', OF_BOB);
    const stops = errors.mock.calls
      .map(([line]) => String(line))
      .filter((line) => line.includes('CALL_STOPPED'));
    expect(stops).toEqual([expect.stringContaining('Idempotency-Key "of-bob"')]);
  });
});

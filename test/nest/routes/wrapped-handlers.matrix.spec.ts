import { Body, Controller, HttpException, Inject, Param, Post } from '@nestjs/common';
import { Idempotent, Locked } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { Calls, problemOf } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN, runsOf } from './applications.js';

const OTHER_KEY = { ...OF_ANN, key: 'other' };

const Wrapped = (forwarded: number) => (_owner: object, _name: string, descriptor: PropertyDescriptor) => {
  const method = descriptor.value;
  descriptor.value = async function (...args: unknown[]) {
    await Promise.resolve();
    return method.apply(this, args.slice(0, forwarded));
  };
};

describe('a foreign decorator above @Locked', () => {
  const apps = new Applications('Express');
  let whileBusy: () => Promise<unknown>;

  @Controller()
  class Shop {
    constructor(@Inject(Calls) private readonly calls: Calls) {}

    @Post('dropping')
    @Wrapped(0)
    @Locked('stock', { onBusy: 'skip' })
    async dropping(): Promise<void> {
      await this.calls.run('done');
    }

    @Post('forwarding/:id')
    @Wrapped(Infinity)
    @Locked('stock:<id>', { waitMs: 0, onBusy: () => whileBusy().then(() => 'busy') })
    async forwarding(@Param('id') id: string) {
      return this.calls.run(id);
    }

    @Post('decorated')
    @Idempotent()
    @Wrapped(0)
    @Locked('stock', { onBusy: 'skip' })
    async decorated(): Promise<void> {
      await this.calls.run('done');
    }
  }

  it('frees only the record of the request that was skipped', async () => {
    const app = await apps.start([Shop]);
    const open = app.calls.close();
    const running = app.send('/dropping', OF_ANN);
    await app.calls.arrival();
    await app.send('/dropping', OTHER_KEY);
    open();
    await running;
    expect([await runsOf(app, '/dropping'), await runsOf(app, '/dropping', OTHER_KEY)]).toEqual([0, 1]);
  });

  it('frees a skipped record although another request ran meanwhile, if it forwards all arguments', async () => {
    const app = await apps.start([Shop]);
    whileBusy = () => app.send('/forwarding/2');
    const release = await LockTesting.holdElsewhere('stock:1');
    expect((await app.send('/forwarding/1', OF_ANN)).text).toBe('busy');
    await release();
    expect(await runsOf(app, '/forwarding/1')).toBe(1);
  });

  it.each([
    [402, 1],
    [500, 2],
  ])('keeps the rule for errors: status %i gives %i runs', async (status, runs) => {
    const app = await apps.start([Shop]);
    app.calls.failWith = new HttpException('failed', status);
    expect(await app.twice('/dropping', OF_ANN)).toMatchObject([{ status }, { status }]);
    expect(app.calls.count).toBe(runs);
  });

  it('must forward all arguments under @Idempotent', async () => {
    const app = await apps.start([Shop]);
    expect(problemOf(await app.send('/decorated', OF_ANN))).toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    expect(app.calls.count).toBe(0);
  });
});

describe('an override of an @Idempotent route that takes ...args', () => {
  const apps = new Applications('Express');

  it.each([
    { callsSuper: true, isDecorated: false, runs: 1, warned: [] },
    { callsSuper: false, isDecorated: true, runs: 1, warned: [] },
    { callsSuper: false, isDecorated: false, runs: 2, warned: ['Heir.create'] },
  ])('is protected, or warns: %j', async ({ callsSuper, isDecorated, runs, warned }) => {
    const Own = (isDecorated ? Idempotent({ required: false }) : () => undefined) as MethodDecorator;
    class Base {
      constructor(@Inject(Calls) protected readonly calls: Calls) {}

      @Post()
      @Idempotent({ required: false })
      async create() {
        return this.calls.run('base');
      }
    }
    @Controller()
    class Heir extends Base {
      @Post()
      @Own
      override async create(...args: []) {
        await Promise.resolve();
        return callsSuper ? super.create(...args) : this.calls.run('heir');
      }
    }
    const app = await apps.start([Heir]);
    expect([await runsOf(app, '/', {}), apps.warned('CLIENT_KEY_IGNORED')]).toEqual([2, []]);
    expect([await runsOf(app, '/'), apps.warned('CLIENT_KEY_IGNORED')]).toEqual([runs, warned]);
  });

  it.each([
    { isDecorated: false, runs: 2, warned: ['Dropping.create', 'Redeclaring.create'] },
    { isDecorated: true, runs: 1, warned: [] },
  ])('is protected, or warns, if super gets no request: %j', async ({ isDecorated, runs, warned }) => {
    const Own = (isDecorated ? Idempotent({ required: false }) : () => undefined) as MethodDecorator;
    class Base {
      constructor(@Inject(Calls) private readonly calls: Calls) {}

      @Post()
      @Idempotent({ required: false })
      async create(@Body() body: unknown) {
        return this.calls.run(body);
      }
    }
    @Controller('dropping')
    class Dropping extends Base {
      @Post()
      @Own
      override async create(...args: [unknown]) {
        return super.create(args[0]);
      }
    }
    @Controller('redeclaring')
    class Redeclaring extends Base {
      @Post()
      @Own
      override async create(@Body() body: unknown, ...rest: []) {
        return super.create(body, ...rest);
      }
    }
    const app = await apps.start([Dropping, Redeclaring]);
    expect([await runsOf(app, '/dropping'), await runsOf(app, '/redeclaring')]).toEqual([runs, runs]);
    expect(apps.warned('CLIENT_KEY_IGNORED')).toEqual(warned);
  });
});

import type { Server } from 'node:http';

import { Controller, Inject, Injectable, Module, Param, Post, Scope, UseGuards } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Mutation, Resolver } from '@nestjs/graphql';
import { Test } from '@nestjs/testing';
import {
  AcceptFencingToken,
  DistributedLockModule,
  IdempotencyKey,
  Idempotent,
  LockContext,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import request from 'supertest';

LockTesting.setup();

const charge = jest.fn();
beforeEach(() => charge.mockReset());

@Injectable()
class Billing {
  constructor(private readonly lock: LockContext) {}

  @Idempotent('payment:<id>')
  @Locked('invoice:<id>', { waitMs: 0 })
  async pay(id: string) {
    charge(id, this.lock.token);
    return { id };
  }
}

@Controller()
class Payments {
  constructor(@Inject(Billing) private readonly billing: Pick<Billing, 'pay'>) {}

  @Post('pay/:id')
  @Idempotent({ onlyDelegates: true })
  async pay(@Param('id') id: string) {
    return this.billing.pay(id);
  }

  @Post('forward/:id')
  async forward(@Param('id') id: string) {
    return this.pay(id);
  }
}

const mockedBilling = { provide: Billing, useValue: { pay: charge } };

describe('LockTesting.setup()', () => {
  it.each([1, 2])('starts test %i without the records and locks of the one before', async () => {
    const billing = new Billing(new LockContext());
    await billing.pay('1');
    await billing.pay('1');
    expect(charge).toHaveBeenCalledTimes(1);
    await LockTesting.holdElsewhere('invoice:1');
  });

  it.each([1, 2])('serves testing module %i, which does not import the lock module', async () => {
    const module = await Test.createTestingModule({ providers: [Billing] }).compile();
    await module.get(Billing).pay('1');
    expect(charge.mock.calls).toEqual([['1', LockTesting.tokenOf('invoice:1')]]);
    await LockTesting.holdElsewhere('invoice:2');
    await expect(module.get(Billing).pay('2')).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
    await module.close();
  });

  it('serves feature modules, request-scoped providers and automatic mocks', async () => {
    @Module({
      imports: [DistributedLockModule],
      providers: [{ provide: Billing, useClass: Billing, scope: Scope.REQUEST }],
    })
    class Feature {}
    const module = await Test.createTestingModule({ imports: [Feature] })
      .useMocker(() => ({}))
      .compile();
    await expect((await module.resolve(Billing)).pay('1')).resolves.toEqual({ id: '1' });
  });

  it('yields to the providers and overrides of the test', async () => {
    const own = { provide: LockContext, useValue: { token: 7 } };
    const provided = await Test.createTestingModule({ providers: [Billing, own] }).compile();
    const overridden = await Test.createTestingModule({ providers: [Billing] })
      .overrideProvider(LockContext)
      .useValue({ token: 8 })
      .compile();
    await provided.get(Billing).pay('1');
    await overridden.get(Billing).pay('2');
    expect(charge.mock.calls).toEqual([
      ['1', 7],
      ['2', 8],
    ]);
  });

  it('leaves a registered module its own store', async () => {
    const imports = [DistributedLockModule.forRoot({ store: 'memory:' })];
    const module = await Test.createTestingModule({ imports, providers: [Billing] }).compile();
    await LockTesting.holdElsewhere('invoice:1');
    await expect(module.get(Billing).pay('1')).resolves.toEqual({ id: '1' });
    await module.close();
  });

  it.each([1, 2])('recovers after test %i has closed the service with its application', async () => {
    await new Billing(new LockContext()).pay('1');
    expect(charge).toHaveBeenCalledTimes(1);
    const module = await Test.createTestingModule({ imports: [DistributedLockModule.forRoot({})] })
      .overrideProvider(LockService)
      .useValue(LockTesting.install())
      .compile();
    await module.close();
  });

  it('runs a controller that is called directly, each time', async () => {
    const module = await Test.createTestingModule({
      controllers: [Payments],
      providers: [mockedBilling],
    }).compile();
    await module.get(Payments).pay('1');
    await module.get(Payments).pay('1');
    await new Payments({ pay: charge }).pay('1');
    expect(charge).toHaveBeenCalledTimes(3);
  });

  it('runs a guarded resolver that is called directly, with a new key each time', async () => {
    @Resolver()
    @UseGuards({ canActivate: () => false })
    class Refunds {
      @Mutation(() => String)
      @Idempotent()
      async refund(@IdempotencyKey() key?: string) {
        return key;
      }
    }
    const refunds = (await Test.createTestingModule({ providers: [Refunds] }).compile()).get(Refunds);
    const keys = [await refunds.refund(), await refunds.refund()];
    expect(keys).toEqual([expect.any(String), expect.any(String)]);
    expect(keys[0]).not.toBe(keys[1]);
  });

  it('needs no fencing token for a direct call, but for a request', async () => {
    @Controller()
    class Ledger {
      @Post()
      @AcceptFencingToken('ledger')
      async book() {
        charge();
      }
    }
    const module = await Test.createTestingModule({ controllers: [Ledger] }).compile();
    await module.get(Ledger).book();
    const app = await module.createNestApplication({ logger: false }).init();
    await request(app.getHttpServer() as Server)
      .post('/')
      .expect(428);
    expect(charge).toHaveBeenCalledTimes(1);
    await app.close();
  });

  it('treats real requests as production does', async () => {
    const module = await Test.createTestingModule({
      controllers: [Payments],
      providers: [Billing],
    }).compile();
    const app = await module.createNestApplication({ logger: false }).init();
    const post = (path: string) => request(app.getHttpServer() as Server).post(path);
    await post('/pay/1').expect(400);
    await post('/pay/1').set('Idempotency-Key', 'a').expect(201);
    await post('/pay/2').set('Idempotency-Key', 'a').expect(422);
    await post('/forward/2').expect(500);
    await LockTesting.holdElsewhere('invoice:2');
    await post('/pay/2').set('Idempotency-Key', 'b').expect(423);
    expect(charge).toHaveBeenCalledTimes(1);
    await app.close();
  });

  it('does not rescue a real application that lacks the module', async () => {
    @Module({ providers: [Billing] })
    class App {}
    await expect(NestFactory.create(App, { logger: false, abortOnError: false })).rejects.toThrow(
      /^Billing needs DistributedLockModule/,
    );
  });

  it('names the option to pass if the runner has no global hook', () => {
    const hook = afterEach;
    Reflect.set(globalThis, 'afterEach', undefined);
    try {
      expect(() => LockTesting.setup()).toThrow('LockTesting.setup({ afterEach })');
    } finally {
      Reflect.set(globalThis, 'afterEach', hook);
    }
  });
});

describe('a transaction decorator that is mocked with an empty descriptor', () => {
  const Transactional = (): MethodDecorator => () => ({});

  class Orders {
    @Locked('order:<id>', { waitMs: 0 })
    @Transactional()
    async create(id: string) {
      return id;
    }

    @Locked('order:<0>')
    @Transactional()
    @Idempotent('order:<0>')
    async pay(...args: string[]) {
      charge(...args);
    }
  }

  it('leaves the method locked', async () => {
    await expect(new Orders().create('1')).resolves.toBe('1');
    await LockTesting.holdElsewhere('order:1');
    await expect(new Orders().create('1')).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
  });

  it('keeps both decorators around it working', async () => {
    await new Orders().pay('1');
    await new Orders().pay('1');
    expect(charge.mock.calls).toEqual([['1']]);
  });
});

describe('a controller that is called directly, without the setup', () => {
  beforeEach(() => LockTesting.uninstall());
  const boot = (locks: ReturnType<typeof LockTesting.module>) =>
    Test.createTestingModule({
      imports: [locks],
      controllers: [Payments],
      providers: [mockedBilling],
    }).compile();

  it('runs with LockTesting.module()', async () => {
    const module = await boot(LockTesting.module());
    await module.get(Payments).pay('1');
    expect(charge).toHaveBeenCalledTimes(1);
    await module.close();
  });

  it('is rejected with the module of production', async () => {
    const module = await boot(DistributedLockModule.forRoot({ store: 'memory:' }));
    await expect(module.get(Payments).pay('1')).rejects.toThrow(/Payments\.pay .*called without a request/);
    expect(charge).not.toHaveBeenCalled();
    await module.close();
  });
});

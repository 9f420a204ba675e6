import 'reflect-metadata';

import { Controller, Get, Injectable, UseFilters } from '@nestjs/common';
import { MessagePattern } from '@nestjs/microservices';
import { Test } from '@nestjs/testing';

import { memoryStore } from '../../stores/memory/index.js';
import { DistributedLockModule } from '../module.js';
import { LockExceptionFilter } from './lock-exception.filter.js';

/** As `@WebSocketGateway()` marks a class. */
const gateway = Reflect.metadata('websockets:is_gateway', true);
const filtersOf = (type: object): unknown => Reflect.getMetadata('__exceptionFilters__', type);

const OWN = { catch: (): void => undefined };

async function boot(types: (new () => object)[], filter = true): Promise<void> {
  const imports = [DistributedLockModule.forRoot({ store: memoryStore(), filter })];
  await (await Test.createTestingModule({ imports, providers: types }).compile()).close();
}

describe('a message handler, which Nest may give no filters of the application', () => {
  it('gets the lock filter, with lower precedence than its own and those of its class; routes of the same class do not', async () => {
    const [ofClass, ofMethod] = [{ ...OWN }, { ...OWN }];

    @Controller()
    @UseFilters(ofClass)
    class Payments {
      @MessagePattern('pay')
      @UseFilters(ofMethod)
      onMessage(): void {}

      @Get()
      list(): void {}
    }

    for (let boots = 0; boots < 2; boots += 1) {
      const imports = [DistributedLockModule.forRoot({ store: memoryStore() })];
      const module = await Test.createTestingModule({ imports, controllers: [Payments] }).compile();
      const app = module.createNestApplication({ logger: false });
      await app.init();
      await app.close();
    }
    const [ours, ...others] = filtersOf(Payments.prototype.onMessage) as unknown[];
    expect(ours).toBeInstanceOf(LockExceptionFilter);
    expect(others.map((one) => [ofClass, ofMethod].indexOf(one as typeof OWN))).toEqual([0, 1]);
    expect(filtersOf(Payments)).toEqual([ofClass]);
    expect(filtersOf(Payments.prototype.list)).toBeUndefined();
  });
});

describe('a gateway, which Nest gives no filters of the application', () => {
  it('gets the lock filter once, however often an application boots, with lower precedence than its own', async () => {
    @gateway
    @Reflect.metadata('__exceptionFilters__', [OWN])
    @Injectable()
    class Payments {}

    @Injectable()
    class Service {}

    await boot([Payments, Service]);
    await boot([Payments, Service]);
    expect(filtersOf(Payments)).toEqual([expect.any(LockExceptionFilter), OWN]); // Nest tries the last one first
    expect(filtersOf(Service)).toBeUndefined();
  });

  it('is left alone if the application disables the filter', async () => {
    @gateway
    @Injectable()
    class Payments {}

    await boot([Payments], false);
    expect(filtersOf(Payments)).toBeUndefined();
  });
});

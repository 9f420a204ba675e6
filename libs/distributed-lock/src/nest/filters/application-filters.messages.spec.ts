import 'reflect-metadata';

import { Catch, Controller, Get, Injectable, UseFilters } from '@nestjs/common';
import { MessagePattern, Server } from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { lastValueFrom, of, type Observable } from 'rxjs';

import { LockConfigInvalidError } from '../../core/index.js';
import { memoryStore } from '../../stores/memory/index.js';
import { DistributedLockModule } from '../../module/index.js';
import { LockExceptionFilter } from './lock-exception.filter.js';

/** As `@WebSocketGateway()` marks a class. */
const gateway = Reflect.metadata('websockets:is_gateway', true);
const filtersOf = (type: object): unknown => Reflect.getMetadata('__exceptionFilters__', type);

const OWN = { catch: (): void => undefined };

async function boot(types: (new () => object)[], filter = true): Promise<void> {
  const imports = [DistributedLockModule.forRoot({ store: memoryStore(), filter })];
  await (await Test.createTestingModule({ imports, providers: types }).compile()).close();
}

/** A transport that passes each message straight to its handler. */
class DirectServer extends Server {
  listen(ready: () => void): void {
    ready();
  }
  close(): void {}
  on(): void {}
  unwrap<T>(): T {
    return this as unknown as T;
  }
}

const ERRORS = [new RangeError('too much'), new LockConfigInvalidError('no store')];

/** The reply of a hybrid application to each of {@link ERRORS}. */
async function repliesOf(controller: new () => object, hasModule: boolean): Promise<unknown[]> {
  const imports = hasModule ? [DistributedLockModule.forRoot({ store: memoryStore() })] : [];
  const module = await Test.createTestingModule({ imports, controllers: [controller] }).compile();
  const app = module.createNestApplication({ logger: false });
  const strategy = new DirectServer();
  app.connectMicroservice({ strategy });
  await app.startAllMicroservices();
  const send = async (error: Error): Promise<unknown> =>
    lastValueFrom((await strategy.getHandlerByPattern('pay')!(error)) as Observable<unknown>).catch(
      (reply: unknown) => reply,
    );
  return Promise.all(ERRORS.map(send)).finally(() => app.close());
}

function replyingWith(reply: string, ...caught: (new () => Error)[]) {
  @Catch(...caught)
  class Filter {
    catch() {
      return of(reply);
    }
  }
  return Filter;
}

describe('a message handler, which Nest may give no filters of the application', () => {
  const choices = (name: string) => [[], [replyingWith(name)], [replyingWith(name, RangeError)]];
  const programs = choices('base').flatMap((ofBase) =>
    choices('subclass').flatMap((ofSubclass) =>
      choices('method').map((ofMethod) => ({ ofBase, ofSubclass, ofMethod })),
    ),
  );

  it.each(programs)(
    'gets the filter that Nest picks, and else the lock filter (%#)',
    async ({ ofBase, ofSubclass, ofMethod }) => {
      @Controller()
      @UseFilters(...ofBase)
      class Payments {
        @MessagePattern('pay')
        @UseFilters(...ofMethod)
        pay(error: Error): void {
          throw error;
        }

        @Get()
        list(): void {}
      }
      @Controller()
      @UseFilters(...ofSubclass)
      class Refunds extends Payments {}

      const plain = [await repliesOf(Refunds, false), await repliesOf(Payments, false)];
      const ours = expect.objectContaining({ code: 'LOCK_CONFIG_INVALID' });
      expect([await repliesOf(Refunds, true), await repliesOf(Payments, true)]).toEqual(
        plain.map(([other, lockError]) => [other, typeof lockError === 'string' ? lockError : ours]),
      );
      expect([filtersOf(Payments), filtersOf(Payments.prototype.list)]).toEqual([ofBase, undefined]);
    },
  );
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

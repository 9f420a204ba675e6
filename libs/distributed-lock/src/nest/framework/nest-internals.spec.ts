import {
  Body,
  Controller,
  createParamDecorator,
  Get,
  Headers,
  Module,
  Next,
  Res,
  Sse,
  UseFilters,
} from '@nestjs/common';
import { LazyModuleLoader, ModulesContainer } from '@nestjs/core';
import { MessagePattern } from '@nestjs/microservices';
import { Cron, Interval } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';

import {
  sendsOwnResponse,
  filtersOf,
  isHttpHandler,
  nestParametersOf,
  sendsEvents,
  setFilters,
} from './nest-common.js';
import { isUnderTest, overriddenModules, providersOf } from './nest-core.js';
import { isMessageHandler } from './nest-messages.js';
import { intervalMsOf, isCronJob } from './nest-schedule.js';

/*
 * The names in this folder against the Nest that is installed. When one of these fails with a new version, Nest has changed that name.
 * The names of gateways and GraphQL are tested with real applications, in test/nest/transports and test/nest/idempotent.
 */

const CurrentUser = createParamDecorator(() => 'somebody');
const [ofClass, ofMethod] = [{ catch: () => undefined }, { catch: () => undefined }];

@Controller()
@UseFilters(ofClass)
class Everything {
  @Get()
  plain(@Body() _body: unknown, @Headers() _headers: unknown, @CurrentUser() _user: unknown): void {}

  @Get('sends')
  sends(@Res() _response: unknown): void {}

  @Get('next')
  next(@Next() _next: unknown): void {}

  @Get('passes')
  passes(@Res({ passthrough: true }) _response: unknown): void {}

  @Sse('events')
  events(): void {}

  @UseFilters(ofMethod)
  filtered(): void {}

  @MessagePattern('message')
  message(): void {}

  @Cron('* * * * *')
  nightly(): void {}

  @Interval(5_000)
  often(): void {}
}

const at = (name: keyof Everything) => ({ homeObject: Everything.prototype, name });
const which = (test: (place: ReturnType<typeof at>) => boolean): string[] =>
  Object.getOwnPropertyNames(Everything.prototype).filter(
    (name) => name !== 'constructor' && test(at(name as keyof Everything)),
  );

describe('what is known of Nest beyond its public API', () => {
  it('tells the methods of a controller apart', () => {
    expect(which(isHttpHandler)).toEqual(['plain', 'sends', 'next', 'passes', 'events']);
    expect(which(sendsEvents)).toEqual(['events']);
    expect(which(isMessageHandler)).toEqual(['message']);
    expect(which(isCronJob)).toEqual(['nightly']);
    expect([intervalMsOf(at('often')), intervalMsOf(at('nightly'))]).toEqual([5_000, undefined]);
  });

  it('recognizes what Nest puts into parameters', () => {
    expect(nestParametersOf(at('plain'), 3)).toEqual({
      besideData: [1],
      hasCustomDecorator: true,
      takesFiles: false,
      reachesResponse: false,
    });
    expect(nestParametersOf(at('plain'), 1)).toEqual({
      besideData: [],
      hasCustomDecorator: false,
      takesFiles: false,
      reachesResponse: false,
    });
    expect(which(sendsOwnResponse)).toEqual(['sends', 'next']);
  });

  it('reads and writes the filters of classes and methods', () => {
    expect(filtersOf(Everything)).toEqual([ofClass]);
    expect(filtersOf(Everything.prototype.filtered)).toEqual([ofMethod]);
    setFilters(Everything, [ofMethod, ofClass]);
    expect(filtersOf(Everything)).toEqual([ofMethod, ofClass]);
  });

  it('finds everything that an application makes, that it is under test, and what the test has replaced', async () => {
    @Module({})
    class Real {}

    @Module({})
    class Fake {}

    const testing = Test.createTestingModule({ imports: [Real], controllers: [Everything] });
    const module = await testing.overrideModule(Real).useModule(Fake).compile();
    const modules = module.get(ModulesContainer);
    const wrapper = providersOf(modules).find(({ metatype }) => metatype === Everything);
    expect(wrapper?.instance).toBeInstanceOf(Everything);
    expect(isUnderTest(modules)).toBe(true);
    expect(overriddenModules(module.get(LazyModuleLoader))).toEqual([Real]);
  });
});

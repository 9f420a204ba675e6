// The application's patches. Import this file before the library, so that those of Nest's classes come first.

import { BaseExceptionFilter, MetadataScanner, NestApplicationContext, NestContainer } from '@nestjs/core';
import { BaseExceptionFilterContext } from '@nestjs/core/exceptions/base-exception-filter-context.js';
import { ExceptionsHandler } from '@nestjs/core/exceptions/exceptions-handler.js';
import { GuardsConsumer } from '@nestjs/core/guards/guards-consumer.js';
import { Injector } from '@nestjs/core/injector/injector.js';
import { InterceptorsConsumer } from '@nestjs/core/interceptors/interceptors-consumer.js';
import { InterceptorsContextCreator } from '@nestjs/core/interceptors/interceptors-context-creator.js';
import { RouterExecutionContext } from '@nestjs/core/router/router-execution-context.js';
import { ScheduleModule } from '@nestjs/schedule';

import type { Untyped } from './scene.js';

/** Wraps a method as a tracer does, and counts its calls. With `receiver`, it counts only those on that object. */
export function patch(object: Untyped, name: string, receiver?: object) {
  const [found, descriptor] = [object[name], Object.getOwnPropertyDescriptor(object, name)];
  const method = function (this: unknown, ...args: unknown[]) {
    if (!receiver || isViewOf(receiver, this, name)) patched.calls += 1;
    return found.apply(this, args);
  };
  const remove = () => (descriptor ? Reflect.defineProperty(object, name, descriptor) : delete object[name]);
  const patched = { object, name, method, calls: 0, remove };
  object[name] = method;
  return patched;
}

/** An heir or a proxy of the object has the same hook. Another object of its class has its own. */
const isViewOf = (receiver: Untyped, self: Untyped, name: string) => self?.[name] === receiver[name];

const ScheduleExplorer: Untyped = ScheduleModule.forRoot().providers!.find(
  (one: Untyped) => one.name === 'ScheduleExplorer',
);

/** One for each method of Nest that the library wraps once per process. */
export const NEST_PATCHES = [
  patch(NestApplicationContext.prototype, 'callInitHook'),
  patch(NestContainer.prototype, 'bindGlobalScope'),
  patch(Injector.prototype, 'lookupComponentInParentModules'),
  patch(ExceptionsHandler.prototype, 'setCustomFilters'),
  patch(ExceptionsHandler.prototype, 'next'),
  patch(BaseExceptionFilter.prototype, 'catch'),
  patch(BaseExceptionFilterContext.prototype, 'createContext'),
  patch(InterceptorsContextCreator.prototype, 'create'),
  patch(InterceptorsConsumer.prototype, 'intercept'),
  patch(GuardsConsumer.prototype, 'tryActivate'),
  patch(RouterExecutionContext.prototype, 'create'),
  patch(MetadataScanner.prototype, 'scanFromPrototype'),
  patch(MetadataScanner.prototype, 'getAllMethodNames'),
  patch(ScheduleExplorer.prototype, 'lookupSchedulers'),
  patch(ScheduleExplorer.prototype, 'wrapFunctionInTryCatchBlocks'),
];

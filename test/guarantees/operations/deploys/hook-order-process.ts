// Boots and closes an application, and prints which of the library's steps had begun at each hook of its modules.
import 'reflect-metadata';

import { Module, type DynamicModule } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, LockService, memoryStore } from 'nestjs-distributed-lock';

import { LockLifecycle } from '../../../../libs/distributed-lock/test/setup-internals.js';

const HOOKS = [
  'onApplicationBootstrap',
  'onModuleDestroy',
  'beforeApplicationShutdown',
  'onApplicationShutdown',
];

const steps = new Set<string>();
const seen: Record<string, Record<string, object>> = {};

function observer(name: string, global: boolean): DynamicModule {
  const atHooks: Record<string, object> = (seen[name] = {});
  const hooks = HOOKS.map((hook) => [hook, async () => (atHooks[hook] = await observe())]);
  return { module: class {}, global, providers: [{ provide: name, useValue: Object.fromEntries(hooks) }] };
}

async function observe(): Promise<object> {
  const begun = [...steps];
  const call = await app
    .get(LockService)
    .withLock(`key:${(calls += 1)}`, () => 'done')
    .catch((error) => error.code);
  return { begun, call, isListening: app.getHttpServer().listening };
}

function noteCalls(target: object, ...methods: string[]): void {
  for (const method of methods)
    Reflect.set(
      target,
      method,
      new Proxy(Reflect.get(target, method), {
        apply(original, self, args) {
          steps.add(method);
          return Reflect.apply(original, self, args);
        },
      }),
    );
}

@Module({
  imports: [
    observer('ordinary, imported first', false),
    observer('global, imported first', true),
    DistributedLockModule.forRoot({ store: memoryStore() }),
    observer('ordinary, imported last', false),
    observer('global, imported last', true),
  ],
})
class AppModule {}

let calls = 0;
const app = await NestFactory.create(AppModule, { logger: false, abortOnError: false });
const lifecycle = app.get(LockLifecycle);
noteCalls(lifecycle, 'afterBootstrap');
noteCalls(lifecycle.shutdown, 'begin', 'drain', 'finish', 'close');
await app.listen(0, '127.0.0.1');
await app.close();
console.log(JSON.stringify({ nest: import.meta.resolve('@nestjs/core'), seen, steps: [...steps] }));

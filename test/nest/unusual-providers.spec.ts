// Generates providers that resist inspection. Each one that plain Nest boots must also boot beside the library.
import { Module, type DynamicModule, type Provider } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule, Idempotent, Locked } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { databases, type TestDatabase } from '../support/databases.js';

const READ_BY_NEST = /^(?:then$|on[A-Z]|before[A-Z])/;
const TRAPS = ['has', 'ownKeys', 'getPrototypeOf', 'getOwnPropertyDescriptor', 'defineProperty', 'set'];

function fail(): never {
  throw new Error('there is no request');
}

type Change = (target: object) => object;

const readsThrowExcept =
  (...allowed: unknown[]): Change =>
  (target) =>
    new Proxy(target, {
      get: (_, name) =>
        READ_BY_NEST.test(String(name)) || allowed.includes(name) ? Reflect.get(target, name) : fail(),
    });
const endless: Change = (target) =>
  new Proxy(target, {
    get: (_, name) => (READ_BY_NEST.test(String(name)) ? undefined : endless(() => undefined)),
  });

const CHANGES: [string, Change][] = [
  ['is frozen', Object.freeze],
  ['has no prototype', (target) => Object.setPrototypeOf(target, null)],
  ['has every property', endless],
  ['has a string as its property prototype', (target) => (Reflect.set(target, 'prototype', 'text'), target)],
  ['throws at each read', readsThrowExcept()],
  ['shows only its constructor', readsThrowExcept('constructor')],
  ...TRAPS.map((trap): [string, Change] => [
    `throws in the trap ${trap}`,
    (target) => new Proxy(target, { [trap]: fail }),
  ]),
  ...['constructor', 'prototype', 'name', 'schema'].map((name): [string, Change] => [
    `throws in the getter ${name}`,
    (target) => (Reflect.defineProperty(target, name, { get: fail, enumerable: true }), target),
  ]),
];

function providersWith(change: Change): Record<string, Provider> {
  const provide = 'unusual';
  const values = {
    object: () => change({}),
    function: () => change(() => undefined),
    class: () => change(class {}),
    prototype: (): object => Object.create(change({})),
    'static member': () => Object.assign(class {}, { member: change(() => undefined) }),
  };
  const providers: Record<string, Provider> = {
    'the class itself': { provide, useClass: change(class {}) as new () => object },
    'the factory itself': { provide, useFactory: change(() => ({})) as () => object },
  };
  for (const [kind, create] of Object.entries(values)) {
    class Replaced {
      constructor() {
        return create();
      }
    }
    providers[`${kind} in useValue`] = { provide, useValue: create() };
    providers[`${kind} from a factory`] = { provide, useFactory: create };
    providers[`${kind} from a constructor`] = { provide, useClass: Replaced };
  }
  return providers;
}

class Payments {
  @Idempotent('payment:<id>')
  @Locked('account:<id>')
  async pay(id: number) {
    return id;
  }
}

function boot(metadata: Omit<DynamicModule, 'module'>) {
  @Module(metadata)
  class Root {}
  return NestFactory.createApplicationContext(Root, { logger: false, abortOnError: false });
}

const bootsAlone = (provider: Provider): Promise<boolean> =>
  boot({ providers: [provider] })
    .then((app) => app.close())
    .then(
      () => true,
      () => false,
    );

let database: TestDatabase;
beforeAll(async () => void (database = await databases.sqlite.start()));
afterAll(() => database.stop());

it.each(CHANGES)('boots, runs a call and closes beside a provider that %s', async (_, change) => {
  const providers: Provider[] = [];
  for (const [provide, provider] of Object.entries(providersWith(change)))
    if (await bootsAlone(provider)) providers.push({ ...provider, provide } as Provider);
  expect(providers.length).toBeGreaterThan(0);

  const app = await boot({
    imports: [
      DistributedLockModule.forRoot({ store: 'memory:' }),
      TypeOrmModule.forRoot({ type: 'better-sqlite3', synchronize: true, database: database.place }),
      DistributedLockTypeOrmModule.forRoot(),
    ],
    providers: [...providers, Payments],
  });
  expect(await app.get(Payments).pay(7)).toBe(7);
  await app.close();
});

// An application whose locked and idempotent methods run any work, for the specs of untracked transactions.
import { Global, Module, type DynamicModule } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  type DistributedLockOptions,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule, type GuardOptions } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

export type Work = () => unknown;
export const nothing: Work = () => undefined;
export const REJECTION = { code: 'LOCK_INSIDE_TRANSACTION', outcome: 'not-started' };
export const eightTimes = (call: (index: number) => Promise<unknown>) =>
  Promise.all(Array.from({ length: 8 }, (_, index) => call(index)));

/** The settings under which a correct program runs. */
export const TOLERANT: readonly (readonly [string, Setup])[] = [
  ["the module's option", { outerTransaction: 'ignore' }],
  ["the method's option", { ofMethods: { outerTransaction: 'ignore' } }],
];

export interface Setup extends DistributedLockOptions {
  readonly ofMethods?: { readonly outerTransaction: 'ignore' };
  /** The ORM's client, which becomes a provider. */
  readonly client?: unknown;
  readonly providers?: (new () => object)[];
  /** Guards `client`, which must be a DataSource. */
  readonly guard?: GuardOptions;
}

export const cleanups: (() => unknown)[] = [];
const logged: string[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
  logged.length = 0;
});

export const warnings = () => logged.filter((text) => text.startsWith('[TRANSACTION_UNTRACKED]'));

export async function startApplication({
  ofMethods,
  client = {},
  guard,
  providers = [],
  ...options
}: Setup = {}) {
  class Accounts {
    @Locked('account:1', ofMethods)
    async locked(_passed: unknown, work: Work) {
      await work();
    }

    @Idempotent('deposit:<0>', { fingerprint: false, ...ofMethods })
    async once(_id: unknown, _passed: unknown, work: Work) {
      await work();
    }
  }
  @Global()
  @Module({})
  class ClientModule {}
  const token = guard ? DataSource : 'client';
  const imports: DynamicModule[] = [
    { module: ClientModule, providers: [{ provide: token, useFactory: () => client }], exports: [token] },
    DistributedLockModule.forRoot({
      store: 'memory:',
      defaults: { waitMs: 60_000, ttlMs: 120_000 },
      ...options,
    }),
    ...(guard ? [DistributedLockTypeOrmModule.forRoot(guard)] : []),
  ];
  const warn = (message: string) => logged.push(String(message));
  const module = await Test.createTestingModule({ imports, providers: [Accounts, ...providers] })
    .setLogger({ log: nothing, warn, error: warn })
    .compile();
  cleanups.push(() => module.close());
  await module.init();
  return {
    module,
    accounts: module.get(Accounts),
    locks: module.get(LockService),
    idempotency: module.get(IdempotencyService),
  };
}

export type Application = Awaited<ReturnType<typeof startApplication>>;

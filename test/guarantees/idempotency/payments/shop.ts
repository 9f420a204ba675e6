/* An application around one payment method, with a database, the guard and `LockTesting`. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { type DynamicModule, Injectable, type INestApplication, type ModuleMetadata } from '@nestjs/common';
import { Test, type TestingModuleBuilder } from '@nestjs/testing';
import {
  type Attempt,
  CurrentAttempt,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { DistributedLockTypeOrmModule, FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { type DatabaseKind, databases } from '../../../support/databases.js';

export const UNFINISHED = 'IDEMPOTENCY_UNFINISHED';
export const QUIET = { listed: [], logged: [] };
export const MISTAKES = readFileSync(join(REPOSITORY, 'docs/payments/steps.md'), 'utf8').split(
  '## Mistakes that the library cannot catch',
)[1];

@Entity()
@FencedBy('invoice:<id>')
export class Invoice {
  @PrimaryColumn('text') id!: string;
  @Column('text', { default: 'OPEN' }) status!: string;
  @Column('int', { default: 500 }) amount!: number;
  @Column('int', { default: 0 }) refunded!: number;
  @LockTokenColumn() lockToken!: number;
}

export const addRefund = (id: string, amount: number) => (manager: EntityManager) =>
  manager.increment(Invoice, { id }, 'refunded', amount);

export interface Setup extends ModuleMetadata {
  readonly kind?: DatabaseKind;
  readonly entities?: (new () => object)[];
  /** Inserts rows before the guard is installed. */
  readonly seed?: (db: DataSource) => Promise<unknown>;
  readonly lockOptions?: Parameters<typeof LockTesting.module>[0];
  /** Creates the lock module to use instead of `LockTesting.module()`. */
  readonly lockModule?: (db: DataSource) => DynamicModule;
  readonly guard?: DynamicModule;
  readonly override?: (builder: TestingModuleBuilder) => TestingModuleBuilder;
}

const cleanups: (() => unknown)[] = [];
export const afterTest = (cleanup: () => unknown) => void cleanups.push(cleanup);
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

const globalModule = (provide: abstract new (...args: never[]) => unknown, useValue: unknown) => ({
  module: class Values {},
  global: true,
  providers: [{ provide, useValue }],
  exports: [provide],
});

export async function boot({
  kind = 'sqlite',
  entities = [Invoice],
  seed = (db) => db.manager.insert(Invoice, [{ id: '1' }, { id: '2' }]),
  lockOptions,
  lockModule = () => LockTesting.module(lockOptions),
  guard = DistributedLockTypeOrmModule.forRoot(),
  imports = [],
  override = (builder) => builder,
  ...metadata
}: Setup) {
  const database = await databases[kind].start();
  afterTest(() => database.stop());
  const db = await database.connect({ entities, synchronize: true });
  await seed(db);
  const lines: string[] = [];
  const keep = (message: unknown) => void lines.push(String(message));
  const builder = Test.createTestingModule({
    ...metadata,
    imports: [globalModule(DataSource, db), lockModule(db), guard, ...imports],
  });
  const module = await override(builder)
    .setLogger({ log: () => undefined, warn: keep, error: keep })
    .compile();
  const app: INestApplication = module.createNestApplication({ rawBody: true });
  afterTest(() => app.close());
  await app.init();
  lines.length = 0;
  const calls = app.get(IdempotencyService);
  return {
    app,
    db,
    calls,
    lines,
    locks: app.get(LockService),
    /** What an operator sees: why each unfinished call waits, and the codes in the log. */
    report: async () => ({
      listed: (await calls.unfinished()).map(({ reason }) => reason ?? 'recovering'),
      logged: [...new Set(lines.map((line) => /^\[(\w+)\]/.exec(line)?.[1] ?? line))]
        .filter((code) => code !== 'CALL_TAKEN_OVER' && code !== 'CALL_PENDING') // any rerun may follow them
        .sort(),
    }),
  };
}

/** Awaits the call. Returns `'ok'`, or the code or the message of its error. */
export const told = (call: Promise<unknown>): Promise<string> =>
  call.then(
    () => 'ok',
    (error: { code?: string; message: string }) => error.code ?? error.message,
  );

export interface MethodSetup extends Setup {
  /**
   * The idempotency key template. A test may need its own, because some warnings are logged only once per key and
   * process.
   */
  readonly key?: string;
  readonly options?: Record<string, unknown>;
  readonly above?: MethodDecorator[];
  readonly below?: MethodDecorator[];
}

/**
 * Boots an application whose method `pay()` runs `body`, under `@Idempotent` with `recover` and under
 * `@Locked('invoice:<id>')`.
 */
export async function shop<Data = string>(
  body: (id: string, data: Data, attempt: Attempt) => Promise<unknown>,
  { key = 'payment:<id>', options, above = [], below = [], ...setup }: MethodSetup = {},
) {
  @Injectable()
  class Billing {
    @stacked(above)
    @Idempotent(key, { recover: true, ...options })
    @Locked('invoice:<id>')
    @stacked(below)
    async pay(id: string, data: Data, @CurrentAttempt() attempt?: Attempt) {
      return body(id, data, attempt!);
    }
  }
  const booted = await boot({ ...setup, providers: [Billing] });
  const billing = booted.app.get(Billing);
  const invoices = booted.db.getRepository(Invoice);
  return {
    ...booted,
    billing,
    invoices,
    invoice: (id = '1') => invoices.findOneByOrFail({ id }),
    pay: (id: string, data: Data) => told(billing.pay(id, data)),
  };
}

const stacked =
  (decorators: MethodDecorator[]): MethodDecorator =>
  (target, name, descriptor) =>
    Reflect.decorate(decorators, target, name, descriptor);

export async function recover(times = 1): Promise<void> {
  for (let i = 0; i < times; i++) await LockTesting.recover();
}

/** Returns a function that throws in its first `times` calls. */
export function failing(message: string, times = 1): () => void {
  return () => {
    if (times-- > 0) throw new Error(message);
  };
}

// One application, which releases.ts runs on the sources of the last release and of this version.
import 'reflect-metadata';
import { randomUUID } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';

import {
  Body,
  Controller,
  Injectable,
  Module,
  NotFoundException,
  Param,
  Post,
  Res,
  RequestTimeoutException,
  UseInterceptors,
  type INestApplication,
  type NestInterceptor,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { Decimal as PrismaDecimal } from '@prisma/client/runtime/client';
import { Decimal } from 'decimal.js';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';
import {
  createLockTablesSql,
  FencedBy,
  guardDataSource,
  installWriteTriggerSql,
  LockTokenColumn,
  typeormIdempotencyStore,
  typeormStore,
} from 'nestjs-distributed-lock/typeorm';
import { tap } from 'rxjs';
import { Column, Entity, PrimaryColumn, type DataSource } from 'typeorm';

import { databaseAt, idempotencyStoreAt, lockStoreAt } from '../support/store-places.js';

class Amount {
  constructor(readonly cents: number) {}
}
const classes = {
  Amount: {
    type: Amount,
    store: (amount: unknown) => (amount as Amount).cents,
    revive: (cents: unknown) => new Amount(cents as number),
  },
};
/** A unique result for each run, so that a test can tell a replay from a second run. */
const receipt = () => ({ receipt: randomUUID() });
const HOUR_MS = 3_600_000;

@Entity('account')
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn('varchar') id!: string;
  @Column('varchar') writer!: string;
  @LockTokenColumn() lockToken!: number;
}

/** Results that are more than plain data. */
const INSTANCES = {
  entity: () => Object.assign(new Account(), { id: randomUUID() }),
  decimals: () => [new Decimal('0.1'), new PrismaDecimal('0.2')],
  cycle: () => {
    const list: unknown[] = [];
    list.push({ list });
    return list;
  },
};

let isSlow = false;

/**
 * Throws a request timeout if `isSlow` is set, and clears that flag. So the request whose handler has just run fails,
 * but its retry gets the replay.
 */
function timeOut(): void {
  if (!isSlow) return;
  isSlow = false;
  throw new RequestTimeoutException();
}

@Injectable()
class Payments {
  reports = 0;

  @Idempotent('charge:<0>', { classes })
  async charge(_id: string, _payload: unknown) {
    return {
      ...receipt(),
      at: new Date(86_400_000),
      total: 10n ** 20n,
      tags: new Set(['ü']),
      fee: new Amount(3),
    };
  }

  @Idempotent({ classes })
  async notify(_id: string, _payload: unknown) {
    return receipt();
  }

  @Cron('0 0 0 1 1 *', { name: 'report', timeZone: 'UTC', disabled: true, waitForCompletion: true })
  @Locked('annual report')
  async report() {
    this.reports += 1;
  }
}

@Controller()
class Routes {
  @Post('header/:id')
  @Idempotent()
  async header(@Param('id') _id: string, @Body() _body: unknown) {
    return receipt();
  }

  @Post('written/:id')
  @Idempotent('order:<0>')
  async written(@Param('id') _id: string, @Body() _body: unknown) {
    return receipt();
  }

  @Post('late/:id')
  @UseInterceptors({ intercept: (_, next) => next.handle().pipe(tap(timeOut)) } satisfies NestInterceptor)
  @Idempotent()
  async late(@Param('id') _id: string, @Body() _body: unknown) {
    isSlow = true;
    return INSTANCES.entity();
  }

  /**
   * Covers both forms of a stored response: an entity is stored as the response bytes that were sent, and plain data as
   * the handler's return value.
   */
  @Post('job/:id')
  @Idempotent({ replayHeaders: ['X-Job-Id'] })
  async job(
    @Param('id') id: string,
    @Res({ passthrough: true }) response: { header(name: string, value: string): void },
  ) {
    response.header('X-Job-Id', randomUUID());
    return id.startsWith('entity') ? INSTANCES.entity() : receipt();
  }

  @Post('missing/:id')
  @Idempotent()
  async missing(@Param('id') _id: string, @Body() _body: unknown) {
    throw new NotFoundException(randomUUID());
  }
}

let app: INestApplication;
let database: DataSource | undefined;
const paused = new Map<string, () => Promise<unknown>>();

/** Starts `work`, and resolves when it calls `pause`. The command `resume` then lets it finish. */
function untilPause<T>(name: string, work: (pause: (value: T) => Promise<void>) => Promise<unknown>) {
  return new Promise<T>((reached, failed) => {
    const ended = work(
      (value) =>
        new Promise((go) => {
          paused.set(name, () => (go(), ended));
          reached(value);
        }),
    );
    ended.catch(failed);
  });
}

const commands = {
  /** The tables and the trigger, as this release creates them. */
  schema: (dialect: 'postgres' | 'mysql' | 'sqlite') => [
    ...createLockTablesSql(dialect),
    `CREATE TABLE account (id varchar(80) PRIMARY KEY, writer varchar(80) NOT NULL, ${dialect === 'mysql' ? 'lockToken' : '"lockToken"'} bigint NOT NULL DEFAULT 0)`,
    ...(dialect === 'sqlite' ? [] : installWriteTriggerSql(dialect, 'account')),
  ],

  async open(places: { locks: string; records?: string; database?: string }) {
    database = places.database
      ? await databaseAt(places.database, { entities: [Account] }).initialize()
      : undefined;
    const dataSource = places.locks === places.database ? database : undefined;
    const reverse = (text: string) => [...text].reverse().join('');
    const locks = DistributedLockModule.forRoot({
      name: 'replica',
      store: dataSource ? typeormStore({ dataSource }) : lockStoreAt({ place: places.locks }),
      namespace: 'shop',
      tenant: () => 'Nord & Süd',
      idempotency: {
        caller: (request: { user?: { id: string } }) => request.user?.id ?? 'guest',
        store: dataSource
          ? typeormIdempotencyStore({ dataSource })
          : places.records
            ? idempotencyStoreAt(places.records)
            : memoryIdempotencyStore(),
        ...(places.records?.startsWith('postgres') && { encryption: { encrypt: reverse, decrypt: reverse } }),
      },
    });
    @Module({ imports: [ScheduleModule.forRoot(), locks], providers: [Payments], controllers: [Routes] })
    class Shop {}
    app = await NestFactory.create(Shop, { logger: false, abortOnError: false, forceCloseConnections: true });
    app.use((request: { user?: object; headers: Record<string, string> }, _: unknown, next: () => void) => {
      if (request.headers['user']) request.user = { id: request.headers['user'] };
      next();
    });
    if (database) guardDataSource(database, app.get(LockService));
    await app.listen(0, '127.0.0.1');
  },

  setNodeEnv: (name: string) => void (process.env['NODE_ENV'] = name),

  async close() {
    await Promise.allSettled([...paused.keys()].map((name) => commands.resume(name)));
    await app.close();
    await database?.destroy();
  },

  call: (method: 'charge' | 'notify', id: string, cents: number, as: 'data' | 'class' = 'data') =>
    app.get(Payments)[method](id, as === 'class' ? new Amount(cents) : { cents, on: new Date(0) }),

  async post(route: string, id: string, cents: number, user?: string) {
    const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': id, ...(user && { user }) };
    const response = await fetch(`${await app.getUrl()}/${route}/${id}`, {
      method: 'POST',
      headers,
      body: JSON.stringify({ cents }),
    });
    const body = (await response.json()) as { code?: string };
    if (body.code) throw new Error(body.code);
    return { status: response.status, body };
  },

  async postJob(id: string) {
    const response = await fetch(`${await app.getUrl()}/job/${id}`, {
      method: 'POST',
      headers: { 'Idempotency-Key': id },
    });
    return { status: response.status, body: await response.text(), jobId: response.headers.get('X-Job-Id') };
  },

  runOnce: (key: string, options: object = {}) =>
    app
      .get(IdempotencyService)
      .runOnce(key, { waitMs: 0, ...options }, async ({ idempotencyKey, attempt }) => ({
        ...receipt(),
        idempotencyKey,
        attempt,
      })),

  /**
   * Makes an idempotent call that returns a class instance. Reports whether the work ran, and whether each part of the
   * result has the class that this process imports.
   */
  async instance(kind: keyof typeof INSTANCES, id: string) {
    let ran = false;
    const result = await app
      .get(IdempotencyService)
      .runOnce(`${kind}:${id}`, {}, () => ((ran = true), INSTANCES[kind]()));
    const classesOf = (value: object) => [value].flat().map((part) => part.constructor);
    return { ran, hasClasses: isDeepStrictEqual(classesOf(result), classesOf(INSTANCES[kind]())) };
  },

  /** Runs an attempt that fails, and returns its `idempotencyKey`, which an application would send to its provider. */
  fail: (key: string) =>
    app
      .get(IdempotencyService)
      .runOnce(key, {}, ({ idempotencyKey }) => Promise.reject(new Error(idempotencyKey)))
      .catch((error: Error) => error.message),

  begin: (key: string, leaseMs = HOUR_MS) =>
    untilPause<null>(key, (pause) =>
      app.get(IdempotencyService).runOnce(key, { leaseMs }, () => pause(null).then(receipt)),
    ),

  /**
   * Takes the lock of an account, returns the fencing token, and pauses while holding the lock. After the command
   * `resume`, it saves the account if `writer` is given.
   */
  hold: (
    id: string,
    { writer, ...options }: { writer?: string; permits?: number; ttlMs?: number; waitMs?: number } = {},
  ) =>
    untilPause<number>(id, (pause) =>
      app
        .get(LockService)
        .withLock(
          `${options.permits ? 'exports' : 'account'}:${id}`,
          { waitMs: 0, ttlMs: HOUR_MS, ...options },
          async (lease) => {
            await pause(options.permits ? 0 : lease.token);
            if (writer) await database?.manager.save(Account, { id, writer });
          },
        ),
    ),

  /** Reads an account under its lock, and adds `text` to it. */
  append: (id: string, text: string) =>
    app.get(LockService).withLock(`account:${id}`, { waitMs: HOUR_MS, ttlMs: HOUR_MS }, async () => {
      const { manager } = database!;
      const account =
        (await manager.findOneBy(Account, { id })) ?? manager.create(Account, { id, writer: '' });
      await manager.save(Object.assign(account, { writer: account.writer + text }));
    }),

  resume(name: string): unknown {
    const finish = paused.get(name);
    paused.delete(name);
    return finish?.();
  },

  /** Makes `calls` concurrent locked calls on `key`, and resolves with their fencing tokens. */
  contend(key: string, calls: number) {
    const work = ({ token }: { token: number }) => new Promise<number>((done) => setTimeout(done, 5, token));
    const options = { waitMs: HOUR_MS, ttlMs: HOUR_MS };
    return Promise.all(
      Array.from({ length: calls }, () => app.get(LockService).withLock(key, options, work)),
    );
  },

  async stopped() {
    const calls = await app.get(IdempotencyService).unfinished();
    return calls.filter(({ reason }) => reason === 'crashed').map(({ key }) => key);
  },

  resolve: (key: string, result: unknown) => app.get(IdempotencyService).resolve(key, result),

  list: () => app.get(LockService).list(),

  /**
   * Sets the wall clock to just before `year` begins, lets the cron job `report` fire, and returns how often it ran in
   * this process.
   */
  async tick(year: number) {
    const job = app.get(SchedulerRegistry).getCronJob('report');
    const RealDate = Date;
    const eveMs = Date.UTC(year, 0) - 50;
    let now = () => eveMs;
    globalThis.Date = new Proxy(RealDate, {
      construct: (_, args) => Reflect.construct(RealDate, args.length > 0 ? args : [now()]),
      get: (_, name) => (name === 'now' ? () => now() : Reflect.get(RealDate, name)),
    });
    app.get(Payments).reports = 0;
    const offsetMs = eveMs - RealDate.now();
    job.start();
    now = () => RealDate.now() + offsetMs;
    await new Promise<void>((ran) => job.addCallback(() => ran()));
    await job.stop();
    globalThis.Date = RealDate;
    return app.get(Payments).reports;
  },
};
export type Commands = typeof commands;

process.on('disconnect', () => process.exit());
process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  void (async () => Reflect.apply(commands[name], commands, args))().then(
    (value) => process.send?.({ value }),
    (error) => process.send?.({ error: `${error.code ?? ''} ${error.message}` }),
  );
});

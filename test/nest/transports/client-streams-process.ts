// A gRPC server whose handlers read a client stream under a lock, and its client. It imports only packages, so that it
// also runs on older versions of Nest.
import 'reflect-metadata';

import { type EventEmitter, once } from 'node:events';
import { setImmediate as nextIteration, setTimeout as sleep } from 'node:timers/promises';

import { Controller, type ExecutionContext, Inject, Module, UseGuards } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { ClientGrpcProxy, GrpcStreamCall, GrpcStreamMethod, Transport } from '@nestjs/microservices';
import {
  DistributedLockModule,
  LockContext,
  Locked,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import {
  concat,
  filter,
  firstValueFrom,
  from,
  ignoreElements,
  lastValueFrom,
  map,
  Observable,
  of,
  ReplaySubject,
  take,
  toArray,
} from 'rxjs';

interface Row {
  readonly id: number;
}
interface Receipt {
  readonly ids: number[];
}

const receiptOf = (rows: Observable<Row>): Observable<Receipt> =>
  rows.pipe(
    toArray(),
    map((all) => ({ ids: all.map(({ id }) => id) })),
  );

/** Longer than any wait for a lock here, so that a subscriber comes after the lock has dropped what it kept. */
const PREPARE_MS = 200;

let onCall: (call: EventEmitter) => void;
let onRawCall: (seen: { cancelled: boolean }) => void;
const guard = {
  canActivate(context: ExecutionContext): boolean {
    Object.assign(context.getArgByIndex(0), { user: 'ada' });
    onCall(context.getArgByIndex(2) ?? context.getArgByIndex(0));
    return true;
  },
};

@Controller()
@UseGuards(guard)
class Imports {
  constructor(@Inject(LockContext) private readonly context: LockContext) {}

  @GrpcStreamMethod()
  @Locked('import')
  below(rows: Observable<Row>): Observable<Receipt> {
    return receiptOf(rows);
  }

  @Locked('import')
  @GrpcStreamMethod()
  above(rows: Observable<Row>): Observable<Receipt> {
    return receiptOf(rows);
  }

  @Locked('outer')
  @GrpcStreamMethod()
  @Locked('import')
  twoLocks(rows: Observable<Row>): Observable<Receipt> {
    return receiptOf(rows);
  }

  @GrpcStreamMethod()
  @Locked('import')
  inContext(rows: Observable<Row>): Observable<Receipt> {
    return receiptOf(rows.pipe(filter(() => 'user' in rows && this.context.lease()?.key === 'import')));
  }

  @GrpcStreamMethod()
  piped(rows: Observable<Row>): Observable<Receipt> {
    return this.observe(rows.pipe(map(({ id }) => ({ id: 10 * id }))));
  }

  @GrpcStreamMethod()
  afterHeader(rows: Observable<Row>): Observable<Receipt> {
    return concat(rows.pipe(take(1), ignoreElements()), this.observe(rows));
  }

  @GrpcStreamMethod()
  @Locked('import', { returns: 'observable' })
  async afterAwait(rows: Observable<Row>): Promise<Observable<Receipt>> {
    await nextIteration().then(nextIteration);
    return receiptOf(rows);
  }

  @GrpcStreamMethod()
  @Locked('import')
  async awaited(rows: Observable<Row>): Promise<Receipt> {
    return lastValueFrom(receiptOf(rows));
  }

  @GrpcStreamMethod()
  promised(rows: Observable<Row>): Observable<Receipt> {
    return from(this.collect(rows));
  }

  @GrpcStreamMethod()
  iterated(rows: Observable<Row>): Observable<Receipt> {
    return from(this.generate(rows));
  }

  @GrpcStreamMethod()
  @Locked('import')
  async awaitedLate(rows: Observable<Row>): Promise<Receipt> {
    await sleep(PREPARE_MS);
    return lastValueFrom(receiptOf(rows));
  }

  @GrpcStreamMethod()
  @Locked('outer')
  async lateInService(rows: Observable<Row>): Promise<Receipt> {
    return this.awaitedLate(rows);
  }

  @GrpcStreamMethod()
  async afterService(rows: Observable<Row>): Promise<Receipt> {
    await this.prepare(rows);
    await this.prepare(rows);
    return lastValueFrom(receiptOf(rows));
  }

  @GrpcStreamMethod()
  async besideService(rows: Observable<Row>): Promise<Receipt> {
    const header = firstValueFrom(rows);
    await this.prepare(rows);
    await header;
    return lastValueFrom(receiptOf(rows));
  }

  @GrpcStreamMethod()
  @Locked('import', { returns: 'observable' })
  async beforeReturn(rows: Observable<Row>): Promise<Observable<Receipt>> {
    return of(await lastValueFrom(receiptOf(rows)));
  }

  @GrpcStreamCall()
  @Locked('import')
  async raw({ cancelled }: { cancelled: boolean }): Promise<void> {
    onRawCall({ cancelled });
  }

  @Locked('import')
  async prepare(_rows: Observable<Row>): Promise<void> {
    await nextIteration();
  }

  @Locked('import')
  observe(rows: Observable<Row>): Observable<Receipt> {
    return receiptOf(rows);
  }

  @Locked('import')
  async collect(rows: Observable<Row>): Promise<Receipt> {
    return lastValueFrom(receiptOf(rows));
  }

  @Locked('import')
  async *generate(rows: Observable<Row>): AsyncGenerator<Receipt> {
    yield await lastValueFrom(receiptOf(rows));
  }
}

let storeResponds = Promise.resolve();
const store = memoryStore();
const tryAcquire = store.tryAcquire.bind(store);
store.tryAcquire = (...args) => storeResponds.then(() => tryAcquire(...args));

@Module({
  imports: [DistributedLockModule.forRoot({ store, defaults: { waitMs: 120_000, ttlMs: 120_000 } })],
  controllers: [Imports],
})
class App {}

let locks: LockService;
let imports: Record<string, (rows: Observable<Row>) => Observable<Receipt>>;

/** Each keeps the next call from its lock, and returns the function that ends this. */
const DELAYS = {
  'a late store': async () => {
    let respond!: () => void;
    storeResponds = new Promise((resolve) => (respond = resolve));
    return respond;
  },
  'a busy lock': () =>
    new Promise<() => void>((resolve) => void locks.withLock('import', () => new Promise<void>(resolve))),
};

const commands = {
  async start(protoPath: string, port: number) {
    const channelOptions = { 'grpc.enable_http_proxy': 0 };
    const options = { package: 'imports', protoPath, url: `127.0.0.1:${port}`, channelOptions };
    const app = await NestFactory.createMicroservice(App, {
      transport: Transport.GRPC,
      options,
      logger: ['error'],
    });
    await app.listen();
    locks = app.get(LockService);
    imports = new ClientGrpcProxy(options).getService('Imports');
  },

  async cancelWhileWaiting() {
    const endDelay = await DELAYS['a busy lock']();
    const called = new Promise<EventEmitter>((resolve) => (onCall = resolve));
    const seen = new Promise((resolve) => (onRawCall = resolve));
    const client = imports['raw']!(new ReplaySubject<Row>()).subscribe({ error: () => undefined });
    const cancellation = once(await called, 'cancelled');
    client.unsubscribe();
    await cancellation;
    endDelay();
    return seen;
  },

  /** Cancels an upload whose handler runs. Resolves when its lock is free again. */
  async cancelUpload() {
    const rows = new ReplaySubject<Row>();
    const called = new Promise<EventEmitter>((resolve) => (onCall = resolve));
    const client = imports['awaited']!(rows).subscribe({ error: () => undefined });
    const arrival = once(await called, 'data');
    rows.next({ id: 1 });
    await arrival;
    client.unsubscribe();
    return locks.withLock('import', { waitMs: 10_000 }, () => 'free');
  },

  /** Sends the rows 1 to 5, of which `early` arrive before the lock. If all do, so does the end of the stream. */
  async send(handler: string, delay: keyof typeof DELAYS, early: number) {
    const endDelay = await DELAYS[delay]();
    const rows = new ReplaySubject<Row>();
    const called = new Promise<EventEmitter>((resolve) => (onCall = resolve));
    const receipt = lastValueFrom(imports[handler]!(rows));
    receipt.catch(() => undefined); // It is awaited below.
    const call = await called;
    const arrival = (event: string) => Promise.race([once(call, event), receipt]).then(() => nextIteration());
    for (let id = 1; id <= 5; id += 1) {
      if (id === early + 1) endDelay();
      rows.next({ id });
      await arrival('data');
    }
    rows.complete();
    await arrival('end');
    endDelay();
    return (await receipt).ids;
  },
};
export type Commands = typeof commands;

process.on('disconnect', () => process.exit());
process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  (Reflect.apply(commands[name], commands, args) as Promise<unknown>).then(
    (value) => process.send?.({ value }),
    (error) => process.send?.({ error: error.stack }),
  );
});

// A replica for crashes.full.spec.ts. releases.ts runs it on the last release and on this version.
import 'reflect-metadata';
import { randomUUID } from 'node:crypto';

import {
  Body,
  Controller,
  Inject,
  Injectable,
  Module,
  NotFoundException,
  Post,
  type INestApplication,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  ScheduledJobs,
} from 'nestjs-distributed-lock';

import { idempotencyStoreAt, lockStoreAt } from '../support/store-places.js';

const LEASE_MS = 3_000;
const HOUR_MS = 3_600_000;
const NEVER = new Promise<never>(() => undefined);

let app: INestApplication;
/** Set in a process that is going to be killed. Its work never ends. */
let hangs = false;
const runs: string[] = [];
const started = new Map<string, Promise<unknown>>();
const releases = new Map<string, () => void>();

async function work(name: string) {
  runs.push(name);
  return hangs ? NEVER : { receipt: randomUUID() };
}

@Injectable()
class Payments {
  @Idempotent('payment:<id>', { leaseMs: LEASE_MS, waitMs: 60_000 })
  @Locked('account:<id>', { ttlMs: LEASE_MS, waitMs: 60_000 })
  async pay(id: string) {
    return work(id);
  }

  @Idempotent()
  async byArguments(id: string) {
    return work(id);
  }

  @Idempotent('order:<id>')
  async byBusinessKey(id: string) {
    return work(id);
  }

  @Idempotent('export:<id>', { maxResultBytes: 10 })
  async tooLarge(id: string) {
    return { ...(await work(id)), text: 'x'.repeat(1_000) };
  }
}

@Controller()
class Routes {
  constructor(@Inject(Payments) private readonly payments: Payments) {}

  @Post('service')
  async service(
    @Body('id') id: string,
    @Body('method') method: 'byArguments' | 'byBusinessKey' | 'tooLarge',
  ) {
    return this.payments[method](id);
  }

  @Post('header')
  @Idempotent()
  async header(@Body('id') id: string) {
    return work(id);
  }

  @Post('written')
  @Idempotent('written:<id>')
  async written(@Body('id') id: string) {
    return work(id);
  }

  @Post('missing')
  @Idempotent()
  async missing(@Body('id') id: string) {
    throw new NotFoundException(await work(id));
  }
}

const records = () => app.get(IdempotencyService);

const commands = {
  /** @param hourMs the wall clock stays just after this full hour, so that all processes mean the same tick */
  async open(options: { place: string; isEncrypted: boolean; hourMs: number; hangs?: boolean }) {
    const { place } = options;
    hangs = options.hangs ?? false;
    Date.now = () => options.hourMs + 5;
    const reverse = (text: string) => [...text].reverse().join('');
    const locks = DistributedLockModule.forRoot({
      store: lockStoreAt({ place }),
      namespace: 'shop',
      idempotency: {
        caller: (request: { user?: { id: string } }) => request.user?.id ?? 'guest',
        store: idempotencyStoreAt(place),
        ...(options.isEncrypted && { encryption: { encrypt: reverse, decrypt: reverse } }),
      },
    });
    @Module({ imports: [locks], providers: [Payments], controllers: [Routes] })
    class Shop {}
    app = await NestFactory.create(Shop, { logger: false, abortOnError: false, forceCloseConnections: true });
    app.use((request: { user?: object; headers: Record<string, string> }, _: unknown, next: () => void) => {
      const { user: id, org: orgId } = request.headers;
      request.user = { id, orgId };
      next();
    });
    await app.listen(0, '127.0.0.1');
  },

  async post(route: string, body: { id: string; method?: string }, more: Record<string, string> = {}) {
    const headers = {
      'Content-Type': 'application/json',
      'Idempotency-Key': body.id,
      user: 'ann',
      org: 'north',
    };
    const request = { method: 'POST', headers: { ...headers, ...more }, body: JSON.stringify(body) };
    const response = await fetch(`${await app.getUrl()}/${route}`, request);
    return { status: response.status, body: (await response.json()) as { code?: string } };
  },

  pay: (id: string) => app.get(Payments).pay(id),
  startPaying(id: string) {
    started.set(id, commands.pay(id));
    started.get(id)?.catch(() => undefined);
  },
  resultOf: (id: string) => started.get(id),

  hold: (id: string) =>
    new Promise<void>((held) => {
      const keep = () => new Promise<void>((release) => (releases.set(id, release), held()));
      void app.get(LockService).withLock(`account:${id}`, {}, keep);
    }),
  release: (id: string) => releases.get(id)?.(),
  waiting: () => app.get(LockService).overview().waiting.length,

  /** Resolves when the tick is over, or, in a process that hangs, at once. */
  async tick(name: string, options: object = {}) {
    const job = () => work(name).then(() => undefined);
    const run = app
      .get(ScheduledJobs)
      .oncePerTick(name, job, { everyMs: HOUR_MS, ttlMs: LEASE_MS, ...options });
    await (hangs ? void run() : run());
  },

  runsOf: (name: string) => runs.filter((each) => each === name).length,
  stateOf: async (id: string) => (await records().inspect(`payment:${id}`))?.state,
  unfinished: async () => (await records().unfinished()).map(({ key }) => key),
  forget: (id: string) => records().forget(`payment:${id}`),
  resolve: (id: string, value: unknown) => records().resolve(`payment:${id}`, value),
};
export type Commands = typeof commands;

process.on('disconnect', () => process.exit());
process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  void (async () => Reflect.apply(commands[name], commands, args))().then(
    (value) => process.send?.({ value }),
    (error) => process.send?.({ error: `${error.code ?? ''} ${error.message}` }),
  );
});

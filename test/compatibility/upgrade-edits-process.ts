// A replica before or after one edit of docs/upgrading/index.md, for upgrade-edits.full.spec.ts. It counts its runs.
import 'reflect-metadata';
import { runInThisContext } from 'node:vm';

import { Controller, HttpException, Inject, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Queue, type Job } from 'bullmq';
import {
  aesGcmEncryption,
  CurrentAttempt,
  DistributedLockModule,
  Idempotent,
  type Attempt,
} from 'nestjs-distributed-lock';

import { serveCommands } from '../support/processes/serve-commands.js';

/** The arguments of `@Idempotent` on each method, and the module's `idempotency`. */
interface Program {
  readonly service?: readonly unknown[];
  readonly route?: readonly unknown[];
  readonly job?: readonly unknown[];
  readonly idempotency?: object;
  readonly declines?: boolean;
}

const KEY = 'top-up:<id>';
/** Those of the page, once the spec has passed their source. */
const finalErrors = {};
const caller = ({ user, session }: { user?: { id: string }; session?: { userId: string } }) =>
  user?.id ?? session?.userId;

const EDITS = {
  'a key for a payment': [{ service: [] }, { service: [KEY] }],
  'a fingerprint of all arguments': [
    { service: [] },
    { service: [{ fingerprint: (...all: unknown[]) => all }] },
  ],
  "caller: 'anybody' under a business key": [{ service: [KEY] }, { service: [KEY, { caller: 'anybody' }] }],
  "caller: 'anybody' without a key": [{ service: [] }, { service: [{ caller: 'anybody' }] }],
  'idempotency.caller': [{ service: [] }, { service: [], idempotency: { caller } }],
  'fingerprint: false': [
    { route: [{ caller, fingerprint: () => 'cart' }] },
    { route: [{ caller, fingerprint: false }] },
  ],
  finalErrors: [
    { route: [KEY], declines: true },
    { route: [KEY, { finalErrors }], declines: true },
  ],
  'a key for a job': [
    { job: [{ fingerprint: (job: Job) => [job.name, job.data] }] },
    { job: ['export:<job.id>:<job.timestamp>'] },
  ],
  "onCrash: 'rerun'": [{ service: [KEY] }, { service: [KEY, { onCrash: 'rerun' }] }],
  unknownRetentionMs: [
    { service: [KEY] },
    { service: [KEY], idempotency: { defaults: { unknownRetentionMs: 30 * 86_400_000 } } },
  ],
  encryption: [
    { service: [KEY] },
    { service: [KEY], idempotency: { encryption: aesGcmEncryption([Buffer.alloc(32, 1)]) } },
  ],
} satisfies Record<string, readonly [before: Program, after: Program]>;
export type Edit = keyof typeof EDITS;

let runs = 0;
const resources: { close(): Promise<void> }[] = [];

const idempotentWith = (args: readonly unknown[] | undefined): MethodDecorator =>
  args ? Reflect.apply(Idempotent, undefined, args) : () => undefined;

async function boot(options: object, classes: object, login: object = {}) {
  class App {}
  Module({ imports: [DistributedLockModule.forRoot({ namespace: 'shop', ...options })], ...classes })(App);
  const app = await NestFactory.create(App, {
    logger: false,
    abortOnError: false,
    forceCloseConnections: true,
  });
  app.use((request: object, _: unknown, next: () => void) => {
    Object.assign(request, login);
    next();
  });
  await app.listen(0, '127.0.0.1');
  resources.push(app);
  return app.getUrl();
}

function start(store: string, { service, route, job, idempotency, declines }: Program, login: object) {
  const queue = new Queue('exports', { connection: { url: store } });
  resources.push(queue);

  class Billing {
    @idempotentWith(service)
    async topUp(id: string, cents: number) {
      const receipt = { id, cents, by: `${process.pid} ${(runs += 1)}` };
      if (declines) throw new HttpException(receipt, 402);
      return receipt;
    }

    @idempotentWith(job)
    async process(job: Job) {
      return this.topUp(job.name, 50);
    }
  }

  @Controller()
  class Routes {
    @Inject(Billing) billing!: Billing;

    @Post(':id')
    @idempotentWith(route)
    async topUp(@Param('id') id: string) {
      if (!job) return this.billing.topUp(id, 50);
      await queue.add(id, {}, { jobId: id });
      return this.billing.process((await queue.getJob(id))!);
    }
  }
  return boot({ store, idempotency }, { controllers: [Routes], providers: [Billing] }, login);
}

const commands = {
  setFinalErrors: (source: string) =>
    void Object.assign(finalErrors, runInThisContext(`(HttpException) => (${source})`)(HttpException)),

  /** @param login the properties that each request gets */
  start: (store: string, edit: Edit, isEdited: boolean, login: object) =>
    start(store, EDITS[edit][isEdited ? 1 : 0], login),

  /** Boots an application with steps. */
  async startWithSteps(options: object) {
    class Payments {
      @Idempotent('payment:<id>')
      async pay(id: string, @CurrentAttempt() attempt?: Attempt) {
        return attempt!.step('charge', id, () => `${process.pid} ${(runs += 1)}`, { onUnknown: 'reject' });
      }
    }
    @Controller()
    class Routes {
      @Inject(Payments) payments!: Payments;

      @Post(':id')
      async pay(@Param('id') id: string) {
        return { by: await this.payments.pay(id) };
      }
    }
    return boot(options, { controllers: [Routes], providers: [Payments] });
  },

  runs: () => runs,
  async stop() {
    for (const resource of resources.splice(0)) await resource.close();
  },
};
export type Commands = typeof commands;

serveCommands(commands);

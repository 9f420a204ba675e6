import type { IncomingMessage } from 'node:http';
import { setImmediate as nextIteration } from 'node:timers/promises';

import { ConsoleLogger, Controller, Headers, Inject, type ModuleMetadata, Req } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, Idempotent, Locked, SkipIdempotency } from 'nestjs-distributed-lock';

import { exportsOf } from '../../guarantees/idempotency/payments/recipe-files.js';
import { Opened } from '../../support/opened.js';
import { loadContractLibraries } from './contract-libraries.js';

const { oc, Implement, implement, TsRestHandler, tsRestHandler, Ctx, Mutation, Router, TRPCModule } =
  loadContractLibraries();

type Work = () => Promise<unknown>;
const rest = { method: 'POST', path: '/deposit', body: null, responses: { 200: null } };
const restWork = (work: Work) => async () => ({ status: 200, body: await work() });
const rpc = oc.route({ method: 'POST', path: '/deposit' });

const STYLES: [name: string, route: MethodDecorator, resultOf: (work: Work) => unknown][] = [
  ['TsRestRoute', TsRestHandler(rest), (work) => tsRestHandler(rest, restWork(work))],
  ['TsRestRouter', TsRestHandler({ rest }), (work) => tsRestHandler({ rest }, { rest: restWork(work) })],
  ['OrpcRoute', Implement(rpc), (work) => implement(rpc).handler(work)],
  ['OrpcRouter', Implement({ rpc }), (work) => ({ rpc: implement(rpc).handler(work) })],
];

const opened = new Opened();

async function start({ imports = [], ...metadata }: ModuleMetadata, path = '/deposit') {
  const codes: unknown[] = [];
  const warn = (line: unknown) => void codes.push(/^\[(\w+)\]/.exec(String(line))?.[1]);
  const locks = DistributedLockModule.forRoot({
    store: 'memory:',
    idempotency: { caller: 'anybody' },
    idempotentRoutes: true,
  });
  const app = await NestFactory.create(
    { module: class Root {}, imports: [locks, ...imports], ...metadata },
    { logger: { log: () => undefined, warn, error: warn }, abortOnError: false, forceCloseConnections: true },
  );
  opened.atEnd(() => app.close());
  await app.listen(0, '127.0.0.1');
  async function post(headers: Record<string, string>) {
    const response = await fetch(`${await app.getUrl()}${path}`, {
      method: 'POST',
      headers: { 'content-type': 'application/json', ...headers },
      body: '{}',
    });
    await response.text();
    return response.status;
  }
  return { app, codes, post };
}

interface Deposits {
  deposit(userId: unknown, requestId: unknown, amount: number): Promise<unknown>;
}
const depositFor = (deposits: Deposits, headers: Record<string, unknown>) =>
  deposits.deposit(headers['x-user'], headers['idempotency-key'], 1);

/** Two users send the same five keys, each twice, and all at once. */
async function expectProtectedService({ providers = [], ...metadata }: ModuleMetadata, path?: string) {
  const { Deposits: useClass } = await exportsOf('docs/idempotency/transports.md');
  const { app, codes, post } = await start(
    { ...metadata, providers: [...providers, { provide: 'deposits', useClass }] },
    path,
  );
  const balances: Record<string, number> = {};
  app.get('deposits').credit = async (user: string, amount: number) => {
    const before = balances[user] ?? 0;
    await nextIteration();
    balances[user] = before + amount;
  };
  const requests = ['ann', 'bob'].flatMap((user) =>
    [...'aabbccddee'].map((key) => post({ 'x-user': user, 'idempotency-key': key })),
  );
  expect([new Set(await Promise.all(requests)), balances, codes]).toEqual([
    new Set([200]),
    { ann: 5, bob: 5 },
    [],
  ]);
}

describe.each(STYLES)('a handler in the style %s', (_style, route, resultOf) => {
  const locked = Locked('account') as MethodDecorator;

  it.each<[string, MethodDecorator[], Record<string, string>]>([
    ['@Locked below', [route, locked], {}],
    ['@Locked above', [locked, route], {}],
    ['idempotentRoutes', [route], { 'idempotency-key': 'k' }],
  ])('is rejected before its work runs, with %s', async (_, decorators, headers) => {
    const decorated: MethodDecorator = (...target) => Reflect.decorate(decorators, ...target);
    const work = jest.fn(async () => ({}));
    @Controller()
    class Api {
      @decorated
      async handle() {
        return resultOf(work);
      }
    }
    const outcome = await start({ controllers: [Api] }).then(
      async ({ post }) => [await post(headers), await post(headers)].join(),
      (error: Error) => error.message,
    );
    expect([outcome, work.mock.calls]).toEqual([
      expect.stringMatching(/^500,500$|^Api.handle returns its work/),
      [],
    ]);
  });

  it('is protected by the service of the manual', async () => {
    @Controller()
    @SkipIdempotency()
    class Api {
      @Inject('deposits') deposits!: Deposits;

      @route
      async handle(@Headers() headers: Record<string, unknown>) {
        return resultOf(() => depositFor(this.deposits, headers));
      }
    }
    await expectProtectedService({ controllers: [Api] });
  });

  it('hides the user from a service without a key, as the manual says', async () => {
    class Reports {
      runs = 0;

      @Idempotent()
      async create(month: string) {
        return { month, run: (this.runs += 1) };
      }
    }
    @Controller()
    class Api {
      @Inject(Reports) reports!: Reports;

      @route
      async handle(@Req() request: IncomingMessage) {
        Object.assign(request, { user: { id: request.headers['x-user'] } });
        return resultOf(() => this.reports.create('May'));
      }
    }
    const { app, post } = await start({ controllers: [Api], providers: [Reports] });
    for (const user of ['ann', 'bob']) expect(await post({ 'x-user': user })).toBe(200);
    expect(app.get(Reports).runs).toBe(1);
  });
});

it('protects a mutation of nestjs-trpc by the service of the manual', async () => {
  jest.spyOn(ConsoleLogger.prototype, 'log').mockImplementation(); // nestjs-trpc has a logger of its own
  class Context {
    create({ req }: { req: IncomingMessage }) {
      return req.headers;
    }
  }
  @Router({ alias: 'api' })
  class Api {
    @Inject('deposits') deposits!: Deposits;

    @Mutation({})
    deposit(@Ctx() headers: Record<string, unknown>) {
      return depositFor(this.deposits, headers);
    }
  }
  const imports = [TRPCModule.forRoot({ context: Context })];
  await expectProtectedService({ imports, providers: [Api, Context] }, '/trpc/api.deposit');
});

// An idempotent route calls a service whose lock is busy.
import { setImmediate as nextIteration } from 'node:timers/promises';

import {
  Catch,
  Controller,
  HttpException,
  Injectable,
  Param,
  Post,
  type ArgumentsHost,
  type Provider,
} from '@nestjs/common';
import { APP_FILTER } from '@nestjs/core';
import {
  CurrentAttempt,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  retryDelayMs,
  type Attempt,
  type IdempotentOptions,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import {
  recordsOnDashboard,
  reportUnknownCommit,
} from '../../../libs/distributed-lock/test/call-outcomes.js';
import { Calls, HttpApp, problemOf, type AnyResponse, type AppParts } from './http-adapters.js';

@Injectable()
class Invoices {
  settled = 0;

  @Locked('invoice:<id>', { waitMs: 0 })
  async settle(id: string) {
    this.settled += 1;
    return { settled: id };
  }

  @Locked('customer:<id>')
  async underOtherLock(id: string) {
    return this.settle(id);
  }

  @Idempotent('rerun:<id>', { onlyDelegates: false })
  async rerunning(id: string) {
    return this.settle(id);
  }

  @Idempotent('reject:<id>', { onCrash: 'reject', onlyDelegates: false })
  async rejecting(id: string) {
    return this.settle(id);
  }

  @Idempotent('same-method:<id>', { onCrash: 'reject' })
  @Locked('invoice:<id>', { waitMs: 0 })
  async rejectingWithOwnLock(id: string) {
    this.settled += 1;
    return { settled: id };
  }

  @Idempotent('steps:<id>')
  async afterStep(id: string, @CurrentAttempt() attempt?: Attempt) {
    await attempt!.step('charge', {}, () => 'charged', { onUnknown: 'rerun', keyTtlMs: Infinity });
    return this.settle(id);
  }
}

type Work = (invoices: Invoices, id: string, attempt: Attempt) => Promise<unknown>;
const settle: Work = (invoices, id) => invoices.settle(id);

let app: HttpApp;
let logged: { warnings: string[]; errors: string[] };
afterEach(async () => {
  await LockTesting.reset();
  await app.close();
});

describe.each(['Express', 'Fastify'] as const)('a busy lock inside an idempotent route, on %s', (adapter) => {
  /** Starts an application, and makes the lock busy. Returns the function that releases it. */
  async function start(
    options: IdempotentOptions | 'undecorated',
    work = settle,
    parts: Partial<AppParts> = {},
  ) {
    @Controller()
    class Routes {
      constructor(
        private readonly invoices: Invoices,
        private readonly calls: Calls,
      ) {}

      @Post('idempotent/:id')
      @Idempotent({ caller: 'anybody', ...(options !== 'undecorated' && options) })
      async idempotent(@Param('id') id: string, @CurrentAttempt() attempt?: Attempt) {
        await this.calls.run('read');
        return work(this.invoices, id, attempt!);
      }

      @Post('undecorated/:id')
      async undecorated(@Param('id') id: string) {
        return work(this.invoices, id, undefined as never);
      }
    }
    const providers = [Invoices, ...(parts.providers ?? [])];
    app = await HttpApp.start(adapter, { ...parts, controllers: [Routes], providers });
    logged = { warnings: [], errors: [] };
    app.nest.useLogger({
      log: () => undefined,
      warn: (line: string) => logged.warnings.push(line),
      error: (line: string) => logged.errors.push(line),
    });
    return LockTesting.holdElsewhere('invoice:1');
  }

  const post = (key = 'k') => app.send('/idempotent/1', { key });
  const settled = () => app.nest.get(Invoices).settled;

  async function callsOnDashboard() {
    const calls = app.nest.get(IdempotencyService);
    const reported = await recordsOnDashboard(app.nest.get(LockService), calls);
    const { calls: unfinished } = await calls.inspector.page('', 10, true);
    return [...unfinished, ...reported];
  }

  it.each<[string, Work]>([
    ['directly', settle],
    ['under another lock', (invoices, id) => invoices.underOtherLock(id)],
    ['in an idempotent method that may rerun', (invoices, id) => invoices.rerunning(id)],
    ['on an idempotent method that did not start', (invoices, id) => invoices.rejectingWithOwnLock(id)],
  ])('invites a retry, and raises no alarm, if it is met %s', async (_where, work) => {
    const release = await start({ maxAttempts: 2 }, work);
    for (let sent = 0; sent < 3; sent += 1) {
      const busy = await post();
      expect(problemOf(busy)).toMatchObject({
        sent: 503,
        code: 'LOCK_TIMEOUT',
        outcome: 'unknown',
        detail: expect.stringMatching(/lock was busy.*same idempotency key/),
      });
      expect(busy.headers['retry-after']).toMatch(/^[1-9]\d*$/);
    }
    expect(await callsOnDashboard()).toEqual([]);
    await release();
    expect(await post()).toMatchObject({ status: 201, text: '{"settled":"1"}' });
    expect(await post()).toMatchObject({ status: 201, text: '{"settled":"1"}' });
    expect(settled()).toBe(1);
    expect(logged).toEqual({ errors: [], warnings: [] });
  });

  it('lists no call on the dashboard after a concurrent duplicate got 409', async () => {
    await start({});
    const open = app.calls.close();
    const first = post();
    await app.calls.arrival();
    expect(await post()).toMatchObject({ status: 409 });
    open();
    expect(await first).toMatchObject({ status: 503 });
    expect(await callsOnDashboard()).toEqual([]);
  });

  it.each([
    { onlyDelegates: true, status: 423 },
    { onlyDelegates: false, status: 503 },
  ])('responds with $status under onlyDelegates: $onlyDelegates', async (row) => {
    const release = await start({ onlyDelegates: row.onlyDelegates });
    expect(await post()).toMatchObject({
      status: row.status,
      headers: { 'retry-after': expect.any(String) },
    });
    await release();
    expect(await post()).toMatchObject({ status: 201 });
    expect(settled()).toBe(1);
    expect(logged).toEqual({ errors: [], warnings: [] });
  });

  const storesAll = { describe: () => 'failed', revive: () => new Error('failed') };
  const afterStep: Work = async (invoices, id, attempt) => {
    await attempt.step('charge', {}, () => 'charged', { onUnknown: 'rerun', keyTtlMs: Infinity });
    return invoices.settle(id);
  };
  const afterUnknownCommit: Work = async (invoices, id) => {
    reportUnknownCommit();
    return invoices.settle(id);
  };

  async function expectFault(response: ReturnType<typeof post>) {
    const { status, headers, text } = await response;
    expect({ status, retryAfter: headers['retry-after'] }).toEqual({ status: 503, retryAfter: undefined });
    expect(text).toContain('The outcome of this request is unknown');
    expect(logged.errors).toContainEqual(expect.stringMatching(/^\[LOCK_TIMEOUT\]/));
  }

  it.each<[string, IdempotentOptions, Work]>([
    ["under onCrash: 'reject'", { onCrash: 'reject' }, settle],
    ['under an onCrash function', { onCrash: () => 'rerun' }, settle],
    ['after a step', {}, afterStep],
    ['after a commit with an unknown outcome', {}, afterUnknownCommit],
    ['if finalErrors stores the error', { finalErrors: storesAll }, settle],
    ['if a nested call may not rerun', {}, (invoices, id) => invoices.rejecting(id)],
    ['after a step of a nested call', {}, (invoices, id) => invoices.afterStep(id)],
  ])('invites no retry, and logs an error, %s', async (_when, options, work) => {
    await start(options, work);
    await expectFault(post());
  });

  it('invites no retry of a request that has no key', async () => {
    await start({ required: false });
    await expectFault(app.send('/idempotent/1'));
  });

  it('invites no retry of a route that is not idempotent', async () => {
    await start('undecorated', (invoices, id) => invoices.rerunning(id));
    await expectFault(app.send('/undecorated/1'));
  });

  it.each([1, 2, 3])('invites a retry after %i ordinary failures, under maxAttempts: 2', async (failures) => {
    const seen: boolean[] = [];
    const release = await start({ maxAttempts: 2, onlyDelegates: false }, (invoices, id, attempt) => {
      seen.push(attempt.takenOver);
      return invoices.settle(id);
    });
    app.calls.failWith = new HttpException('failed', 502);
    for (let sent = 0; sent < failures; sent += 1) expect(await post()).toMatchObject({ status: 502 });
    app.calls.failWith = undefined;
    for (let sent = 0; sent < 2; sent += 1)
      expect(await post()).toMatchObject({ status: 503, headers: { 'retry-after': expect.any(String) } });
    await release();
    expect(await post()).toMatchObject({ status: 201, text: '{"settled":"1"}' });
    // `seen` has each attempt's `takenOver` flag. The record is kept between attempts, so each retry is told that an
    // earlier attempt may have had effects.
    expect(seen).toEqual([false, true, true]);
    expect(logged).toEqual({ errors: [], warnings: [] });
  });

  it('still lists the call on the dashboard if a retry is rejected', async () => {
    await start({ onCrash: 'reject' });
    await post();
    expect(await callsOnDashboard()).toMatchObject([{ record: { state: 'lapsed' } }]);
  });

  describe("with the application's catch-all filter", () => {
    let caught: unknown[];
    beforeEach(() => (caught = []));

    @Catch()
    class CatchAll {
      catch(error: unknown, host: ArgumentsHost) {
        caught.push(error);
        const status = error instanceof HttpException ? error.getStatus() : 500;
        host.switchToHttp().getResponse<AnyResponse>().status(status).send('of the filter');
      }
    }

    it('does not report it to an APP_FILTER', async () => {
      const filter: Provider = { provide: APP_FILTER, useClass: CatchAll };
      await start({}, settle, { providers: [filter] });
      expect(problemOf(await post())).toMatchObject({ sent: 503 });
      await nextIteration();
      expect(caught).toEqual([]);
    });

    it('passes it to a global filter as an HttpException, with its outcome still unknown', async () => {
      await start({}, settle, { configure: (nest) => nest.useGlobalFilters(new CatchAll()) });
      expect(await post()).toMatchObject({
        status: 503,
        text: 'of the filter',
        headers: { 'retry-after': expect.any(String) },
      });
      expect(caught).toMatchObject([{ code: 'LOCK_TIMEOUT', outcome: 'unknown' }]);
      expect(retryDelayMs(caught[0])).toBeNull();
      expect(logged.errors).toEqual([]);
    });
  });
});

// A stopped call names the request whose attempt has crashed, and never a later one that was rejected.

import { createRequire } from 'node:module';

import { Controller, Inject, Injectable, Param, Post, type INestApplication } from '@nestjs/common';
import { type Attempt, CurrentAttempt, Idempotent } from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import request from 'supertest';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { deferred } from '../../support/deferred.js';
import { describeOn } from '../../support/stores.js';
import { type ReplicaOptions, Replicas } from '../idempotency/crashing-replicas.js';

const { encryption } = createRequire(__filename)('./reversing-encryption.cjs');
const work = jest.fn<Promise<unknown>, []>();

@Injectable()
class Payouts {
  @Idempotent({ waitMs: 0 })
  byArguments(_id: string) {
    return work();
  }

  @Idempotent('payout:<id>', { waitMs: 0 })
  byBusinessKey(id: string) {
    return work().then(() => id);
  }

  @Idempotent({ waitMs: 0, onCrash: () => 'reject' })
  withHook(_id: string) {
    return work();
  }

  @Idempotent('transfer:<id>', { waitMs: 0 })
  withStep(id: string, @CurrentAttempt() attempt?: Attempt) {
    return attempt!.step('send', { id }, work, { onUnknown: 'reject' });
  }
}

@Controller()
class Routes {
  constructor(@Inject(Payouts) private readonly payouts: Payouts) {}

  @Post('payouts/:method')
  pay(@Param('method') method: keyof Payouts) {
    return this.payouts[method]('1');
  }
}

describeOn(['memory', 'redis', 'postgres', 'mariadb', 'sqlite', 'mongodb'], 'A crashed request', (start) => {
  const replicas = new Replicas(start);

  async function boot(idempotency: ReplicaOptions['idempotency']) {
    const imports = [
      { module: class Shop {}, controllers: [Routes], providers: [Payouts] },
      LockDashboardModule.forRoot({ guards: [{ canActivate: () => true }] }),
    ];
    const replica = await replicas.boot({ idempotency, imports });
    const http = () => request((replica.app as INestApplication).getHttpServer());
    const send = (method: string, key: string) =>
      http().post(`/payouts/${method}`).set('Idempotency-Key', key);
    const found = async (find: string) => (await http().get('/locks/calls').query({ find })).body.calls;
    return { ...replica, send, found };
  }

  /** Crashes the request "first", and sends "second" with the same arguments. Returns a new replica. */
  async function crashAndRetry(method: string, idempotency?: ReplicaOptions['idempotency']) {
    const [owner, next] = [await boot(idempotency), await boot(idempotency)];
    const begun = deferred();
    work.mockReset().mockImplementation(() => (begun.resolve(), new Promise(() => undefined)));
    const crashed = owner.send(method, 'first');
    crashed.catch(() => undefined);
    await begun.promise;
    await owner.die();
    crashed.abort();
    expect((await next.send(method, 'second')).status).toBeGreaterThanOrEqual(400);
    expect(work).toHaveBeenCalledTimes(1);
    return boot(idempotency);
  }
  const logged = () => warningsIn(replicas.errors, 'CALL_STOPPED');

  it.each(['byArguments', 'byBusinessKey'])('is named in the log and the list for %s()', async (method) => {
    const { found } = await crashAndRetry(method);
    expect(await found('first')).toMatchObject([{ requestKey: 'first' }]);
    expect(await found('second')).toEqual([]);
    expect(logged()).toEqual([expect.stringContaining('Its request has the Idempotency-Key "first"')]);
  });

  it.each([
    ['without', {}],
    ['with', { encryption }],
  ])('is named by the journal of its steps, %s encryption', async (_, idempotency) => {
    const { found } = await crashAndRetry('withStep', idempotency);
    expect(await found('first')).toMatchObject([{ key: 'transfer:1', requestKey: 'first' }]);
    expect(await found('second')).toEqual([]);
  });

  it.each([
    ['its onCrash function has rejected a later one', 'withHook', {}],
    ['its record is encrypted', 'byArguments', { encryption }],
  ])('is not confused with a retry if %s', async (_, method, idempotency) => {
    const [call, ...others] = await (await crashAndRetry(method, idempotency)).found('second');
    expect([call.requestKey, call.rejectedKey, others]).toEqual([undefined, 'second', []]);
    expect(logged()).toEqual([
      expect.stringContaining('A rejected request has the Idempotency-Key "second"'),
    ]);
  });
});

// A route that stops after a crash keeps its retry from the steps of its service.
import { Controller, Inject, Post } from '@nestjs/common';
import { CurrentAttempt, Idempotent, type Attempt, type IdempotentOptions } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { Applications, OF_ANN } from '../routes/applications.js';

describe('a route above a service with steps', () => {
  const apps = new Applications('Express');

  /** Sends a request that crashes after the charge, and its retry. */
  async function pay(path: string, options?: IdempotentOptions) {
    const effects: string[] = [];
    class Payments {
      @Idempotent('payment:<id>')
      async pay(id: string, @CurrentAttempt() attempt?: Attempt) {
        await attempt!.step('charge', id, () => effects.push('charged'), { onUnknown: 'reject' });
        effects.push('booked');
      }
    }
    const onRoute = (options ? Idempotent(options) : () => undefined) as MethodDecorator;
    @Controller()
    class Routes {
      @Inject(Payments) payments!: Payments;

      @Post(path)
      @onRoute
      async pay() {
        await this.payments.pay('1');
      }
    }
    // The warning is logged once for each pair of methods.
    Object.defineProperty(Routes, 'name', { value: `Routes_${path}` });
    const app = await apps.start([Routes], { providers: [Payments] });
    LockTesting.interruptAfter('charge');
    const [, retry] = await app.twice(`/${path}`, OF_ANN);
    const afterRetry = [...effects];
    await app.send(`/${path}`, { ...OF_ANN, key: 'other' });
    return {
      retry: retry.status,
      effects: afterRetry,
      warnings: apps.codes.filter((code) => code === 'STEPS_BEHIND_STOPPING_CALL').length,
    };
  }

  it.each([
    ['idempotentRoutes', 'covered', undefined],
    ['@Idempotent()', 'decorated', {}],
  ])('warns once under %s, and its retry stops', async (_, path, options) => {
    expect(await pay(path, options)).toEqual({ retry: 503, effects: ['charged'], warnings: 1 });
  });

  it("is silent with onCrash: 'rerun', and its retry finishes the payment", async () => {
    const found = await pay('rerun', { required: false, onCrash: 'rerun' });
    expect(found).toEqual({ retry: 201, effects: ['charged', 'booked'], warnings: 0 });
  });

  it("is silent with onCrash: 'reject', and its retry stops", async () => {
    expect(await pay('reject', { onCrash: 'reject' })).toEqual({
      retry: 503,
      effects: ['charged'],
      warnings: 0,
    });
  });
});

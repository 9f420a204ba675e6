import { Controller, Inject, Post } from '@nestjs/common';
import { type IdempotencyModuleOptions, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { Calls } from '../idempotent/http-adapters.js';
import { Applications, runsOf } from './applications.js';

@Controller()
class Orders {
  @Inject(Calls) calls!: Calls;

  @Post()
  create() {
    return this.calls.run('created');
  }
}

describe('idempotentRoutes without a caller', () => {
  const apps = new Applications('Express');
  const start = (idempotency: IdempotencyModuleOptions, controllers = [Orders]) =>
    apps.start(controllers, { options: { store: 'memory:', idempotentRoutes: true, idempotency } });

  it('only warns under the newest strict, and keeps its records if the advice is followed', async () => {
    const store = memoryIdempotencyStore();
    expect([await runsOf(await start({ store }), '/'), apps.codes]).toEqual([1, ['CALLER_GUESSED']]);

    const advised = await start({ store, caller: (request) => request.user.id });
    expect([await runsOf(advised, '/'), apps.codes]).toEqual([0, []]);
  });

  it("does not warn with 'anybody', or if it covers no route", async () => {
    await start({ caller: 'anybody' });
    expect(apps.codes).toEqual([]);
    await start({}, []);
    expect(apps.codes).toEqual([]);
  });
});

import { Controller, Inject, Post } from '@nestjs/common';

import { describeWithServers, startProxy, startRedis } from '../../support/servers/index.js';
import { Calls } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN } from './applications.js';

class Receipt {
  readonly total = 5;
}

@Controller()
class Orders {
  constructor(@Inject(Calls) private readonly calls: Calls) {}

  @Post()
  create() {
    return this.calls.run(new Receipt());
  }
}

describeWithServers(['redis'], 'a route that returns a class instance during an outage', () => {
  const apps = new Applications('Express');

  it('replays its response once the store is back', async () => {
    const proxy = apps.opened.server(await startProxy(apps.opened.server(await startRedis()).port));
    const app = await apps.start([Orders], {
      options: {
        store: `redis://127.0.0.1:${proxy.port}`,
        namespace: 'shop',
        idempotentRoutes: true,
        idempotency: { caller: ({ user }) => user.id },
      },
    });
    const open = app.calls.close();
    const first = app.send('/', OF_ANN);
    await app.calls.arrival();
    proxy.cut();
    open();
    const response = { status: 201, text: '{"total":5}' };
    expect(await first).toMatchObject(response);

    await proxy.heal();
    let retry = await app.send('/', OF_ANN);
    while (retry.status === 503) retry = await app.send('/', OF_ANN); // until the client has reconnected
    expect(retry).toMatchObject(response);
    expect(app.calls.count).toBe(1);
  }, 120_000);
});

import { Body, ConflictException, Controller, createParamDecorator, Post } from '@nestjs/common';
import { Idempotent, Locked } from 'nestjs-distributed-lock';

import { expectReplay, HttpApp } from '../../nest/idempotent/http-adapters.js';
import {
  describeWithServers,
  startProxy,
  startRedis,
  type TcpProxy,
  type TestServer,
} from '../../support/servers/index.js';

const User = createParamDecorator(() => 'ann');

@Controller()
class Orders {
  @Post('plain')
  @Idempotent()
  async plain(@Body() body: object) {
    return body;
  }

  @Post('decorated')
  @Idempotent()
  async decorated(@Body() body: object, @User() user: string) {
    return { ...body, user };
  }

  @Post('locked')
  @Idempotent()
  @Locked('orders')
  async locked(@Body() body: object, @User() user: string) {
    return { ...body, user };
  }

  @Post('refused')
  @Idempotent()
  async refused(@Body() _body: object, @User() user: string) {
    throw new ConflictException(user);
  }
}

describeWithServers(['redis'], 'a replay on Redis', () => {
  let redis: TestServer, proxy: TcpProxy, app: HttpApp;
  let requests = 0;

  beforeAll(async () => {
    redis = await startRedis();
    proxy = await startProxy(redis.port, () => void (requests += 1));
    const store = redis.url.replace(String(redis.port), String(proxy.port));
    app = await HttpApp.start('Express', {
      controllers: [Orders],
      options: { store, namespace: 'shop', idempotency: { caller: 'anybody' } },
    });
  });
  afterAll(async () => {
    await app.close();
    await proxy.stop();
    await redis.stop();
  });

  it.each(['/plain', '/decorated', '/locked', '/refused'])('takes one round trip for %s', async (path) => {
    const sent = { key: path, body: { item: 'lamp' } };
    await app.send(path, sent);
    const counts: number[] = [];
    while (counts.length < 5) {
      requests = 0;
      expectReplay(await app.send(path, sent));
      counts.push(requests);
    }
    expect(Math.min(...counts)).toBe(1); // background reports add requests to some calls
    expect((await app.send(path, { ...sent, body: { item: 'desk' } })).status).toBe(422);
  });
});

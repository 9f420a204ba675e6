// The requests of one event-loop turn start back to back.
import { AsyncLocalStorage } from 'node:async_hooks';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';

import { Controller, Param, Post, type INestApplication } from '@nestjs/common';
import { Locked } from 'nestjs-distributed-lock';

import { describeOnEachAdapter, type HttpApp } from './http-adapters.js';

const paths = new AsyncLocalStorage<string>();
let log: string[] = [];

@Controller()
class Orders {
  @Post('locked/:id')
  async locked(@Param('id') id: string) {
    log.push(`${id} in ${paths.getStore()}`);
    await this.book(id);
  }

  @Post('plain/:id')
  async plain(@Param('id') id: string) {
    log.push(id);
  }

  @Locked('order:<0>')
  async book(_id: string) {}
}

function configure(app: INestApplication) {
  app.use(({ url }: { url: string }, _: unknown, next: () => void) => {
    if (url.endsWith('/1')) setImmediate(() => log.push('end of turn'));
    paths.run(url, next);
  });
}

/** One packet has all three requests, so the server reads them in one turn. */
async function sendAtOnce(app: HttpApp, route: string) {
  await app.send(`/${route}/0`);
  log = [];
  const requests = [1, 2, 3].map(
    (id) => `POST /${route}/${id} HTTP/1.1\r\nHost: shop\r\n${id === 3 ? 'Connection: close\r\n' : ''}\r\n`,
  );
  const socket = connect(app.nest.getHttpServer().address().port, '127.0.0.1');
  socket.write(requests.join(''));
  expect((await text(socket)).match(/201 Created/g)).toHaveLength(3);
}

describeOnEachAdapter('the requests of one turn', { controllers: [Orders], configure }, (app) => {
  it('start in their order and their own async context, and the first one at once', async () => {
    await sendAtOnce(app(), 'locked');
    expect(log).toEqual(['1 in /locked/1', 'end of turn', '2 in /locked/2', '3 in /locked/3']);
  });

  it('do not wait if their handler has made no call', async () => {
    await sendAtOnce(app(), 'plain');
    expect(log).toEqual(['1', '2', '3', 'end of turn']);
  });
});

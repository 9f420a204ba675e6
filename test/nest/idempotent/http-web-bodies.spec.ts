// The bodies that Nest 12 can send beside JSON and files.
import { once } from 'node:events';
import { Readable } from 'node:stream';

import {
  type CallHandler,
  Controller,
  GoneException,
  Inject,
  Param,
  Post,
  UseInterceptors,
} from '@nestjs/common';
import { Idempotent, Locked } from 'nestjs-distributed-lock';
import { map } from 'rxjs';

import { Calls, describeOnEachAdapter, type TestResponse } from './http-adapters.js';

async function* chunks(...all: unknown[]) {
  yield* all;
}

async function* refilled() {
  const buffer = Buffer.alloc(1);
  for (const letter of 'abc') yield buffer.fill(letter);
}

const COMPLETE_BODIES: Record<string, () => unknown> = {
  receipt: () => Response.json({ paid: true }, { status: 202, headers: { Location: '/orders/7' } }),
  decline: () => Response.json({ paid: false }, { status: 402 }),
  blob: () => new Response(new Blob(['a,b'], { type: 'text/csv' })),
  empty: () => new Response(null, { status: 204 }),
  redirect: () => Response.redirect('https://shop.example/orders/7', 303),
  generator: () => chunks('re', 'ceipt'),
  refilled,
  words: () => chunks(new Uint16Array([1, 2]), new ArrayBuffer(2)),
  text: () => Readable.from(['re', 'ceipt']),
};
const RESPONSES = ['receipt', 'decline', 'blob', 'empty', 'redirect'];
const BODIES: typeof COMPLETE_BODIES = {
  ...COMPLETE_BODIES,
  objects: () => chunks({ row: 1 }, null, undefined, { row: 2 }),
  web: () => ReadableStream.from(['re', 'ceipt']),
};

const mapping = (wrap: (data: unknown) => unknown) => ({
  intercept: (_: unknown, next: CallHandler) => next.handle().pipe(map(wrap)),
});
const ENVELOPE = mapping((data) => ({ data }));
const UNLESS_RESPONSE = mapping((data) => (data instanceof Response ? data : { result: { data } }));

@Controller()
class Shop {
  @Inject(Calls) calls!: Calls;

  @Post('plain/:name')
  async plain(@Param('name') name: string) {
    return BODIES[name]!();
  }

  @Post('once/:name')
  @Idempotent()
  async once(@Param('name') name: string) {
    return this.calls.run(BODIES[name]!);
  }

  @Post('envelope/:name')
  @UseInterceptors(ENVELOPE)
  @Idempotent()
  async inEnvelope(@Param('name') name: string) {
    return this.calls.run(BODIES[name]!);
  }

  @Post('exempt/:name')
  @UseInterceptors(UNLESS_RESPONSE)
  @Idempotent()
  async exempt(@Param('name') name: string) {
    return this.calls.run(BODIES[name]!);
  }

  @Post('live')
  @Idempotent()
  async live() {
    const { calls } = this;
    async function* lines() {
      yield* [Buffer.from('1'), Buffer.from('2')];
      yield Buffer.from(await calls.run('3'));
    }
    return new Response(ReadableStream.from(lines()));
  }

  @Post('locked/:name')
  @Locked('report')
  async locked(@Param('name') name: string) {
    return BODIES[name]!();
  }

  @Post('gone')
  @Idempotent({ finalErrors: { describe: () => 'sold', revive: (message) => new GoneException(message) } })
  async gone() {
    throw new GoneException(await this.calls.run('sold'));
  }
}

function seen({ status, headers, bytes }: TestResponse) {
  return {
    status,
    type: headers['content-type'],
    location: headers.location,
    body: bytes.toString('latin1'),
  };
}

describeOnEachAdapter('a route', { controllers: [Shop] }, (app) => {
  it.each(Object.keys(BODIES))('sends and replays the body "%s" as Nest sends it', async (name) => {
    const expected = seen(await app().send(`/plain/${name}`));
    expect((await app().twice(`/once/${name}`, { key: 'order-7' })).map(seen)).toEqual([expected, expected]);
    expect(app().calls.count).toBe(1);
  });

  it.each([
    ...Object.keys(BODIES).map((name) => ['envelope', name]),
    ...RESPONSES.map((name) => ['exempt', name]),
  ])('replays through the interceptor "%s" the body "%s" as it was sent', async (route, name) => {
    const expected = seen(await app().send(`/plain/${name}`));
    const responses = await app().twice(`/${route}/${name}`, { key: 'order-7' });
    expect(responses.map(seen)).toEqual([expected, expected]);
    expect(app().calls.count).toBe(1);
  });

  it.each(Object.keys(COMPLETE_BODIES))(
    'replays the body "%s" after its client has hung up',
    async (name) => {
      const [open, client] = [app().calls.close(), new AbortController()];
      const connected = once(app().nest.getHttpServer(), 'connection');
      const first = app().send(`/once/${name}`, { key: 'order-7', signal: client.signal });
      const [socket] = await connected;
      await app().calls.arrival();
      client.abort();
      await Promise.allSettled([first, once(socket, 'close')]);
      open();

      let retry: TestResponse;
      do retry = await app().send(`/once/${name}`, { key: 'order-7' });
      while (retry.status === 409);
      expect(seen(retry)).toEqual(seen(await app().send(`/plain/${name}`)));
      expect(app().calls.count).toBe(1);
    },
  );

  it('does not hold back a live Response, and replays it', async () => {
    const open = app().calls.close();
    const headers = { 'Idempotency-Key': 'export-7', connection: 'close' };
    const response = await fetch(`${await app().nest.getUrl()}/live`, { method: 'POST', headers });
    open();
    expect([await response.text(), (await app().send('/live', { key: 'export-7' })).text]).toEqual([
      '123',
      '123',
    ]);
    expect(app().calls.count).toBe(1);
  });

  it.each(RESPONSES)('sends the locked Response "%s"', async (name) => {
    expect(seen(await app().send(`/locked/${name}`))).toEqual(seen(await app().send(`/plain/${name}`)));
  });

  it('marks the replay of an error that its own finalErrors has stored', async () => {
    const responses = await app().twice('/gone', { key: 'order-7' });
    expect(responses.map(({ status, headers }) => [status, headers['idempotent-replayed']])).toEqual([
      [410, undefined],
      [410, 'true'],
    ]);
  });
});

// A body that no parser has read cannot be compared. Only a route that reads it fails.
import { once } from 'node:events';
import type { IncomingMessage } from 'node:http';
import { PassThrough, Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { finished, pipeline } from 'node:stream/promises';

import {
  Controller,
  createParamDecorator,
  Param,
  Post,
  Req,
  Scope,
  type INestApplication,
} from '@nestjs/common';
import type { NestFastifyApplication } from '@nestjs/platform-fastify';
import { Idempotent } from 'nestjs-distributed-lock';

import { Calls, describeOnEachAdapter } from './http-adapters.js';

type AnyRequest = IncomingMessage & { raw?: IncomingMessage };
const streamOf = (request: AnyRequest) => request.raw ?? request;

const User = createParamDecorator(() => 'ann');
const Text = createParamDecorator((_, context) => text(streamOf(context.switchToHttp().getRequest())));

/** The chunks that have reached a handler. */
let received: unknown[];
beforeEach(() => (received = []));
const sink = () => new PassThrough().on('data', (chunk) => received.push(chunk));

const READERS: Record<string, (stream: IncomingMessage) => Promise<unknown>> = {
  iterator: async (stream) => {
    for await (const chunk of stream) received.push(chunk);
  },
  events: (stream) => new Promise((end) => stream.on('data', (chunk) => received.push(chunk)).on('end', end)),
  read: async (stream) => {
    await once(stream, 'readable');
    received.push(...[stream.read()].filter(Boolean));
    await once(stream, 'end');
  },
  pipeline: (stream) => pipeline(stream, sink()),
};

@Controller()
class Routes {
  constructor(private readonly calls: Calls) {}

  @Post('user')
  @Idempotent()
  async user(@User() user: string) {
    return this.calls.run(user);
  }

  @Post('request')
  @Idempotent()
  async request(@Req() request: AnyRequest) {
    return this.calls.run(request.method);
  }

  @Post('discards')
  @Idempotent()
  async discards(@Req() request: AnyRequest) {
    await finished(streamOf(request).resume());
    return this.calls.run('discarded');
  }

  @Post('reads/:how')
  @Idempotent()
  async reads(@Param('how') how: string, @Req() request: AnyRequest) {
    await READERS[how]!(streamOf(request));
    return this.calls.run('read');
  }

  @Post('catches')
  @Idempotent()
  async catches(@Req() request: AnyRequest) {
    return text(streamOf(request)).catch(() => 'nothing');
  }

  @Post('decorator')
  @Idempotent()
  async decorator(@Text() body: string) {
    return this.calls.run(body);
  }

  @Post('uncompared')
  @Idempotent({ fingerprint: false })
  async uncompared(@Req() request: AnyRequest) {
    return this.calls.run(await text(streamOf(request)));
  }
}

@Controller({ scope: Scope.REQUEST })
class Scoped {
  constructor(private readonly calls: Calls) {}

  @Post('scoped')
  @Idempotent()
  async scoped() {
    return this.calls.run('scoped');
  }
}

/** Fastify rejects an unknown content type, unless a parser leaves it to the handler. */
function configure(nest: INestApplication) {
  if (nest.getHttpAdapter().getType() !== 'fastify') return;
  const fastify = (nest as NestFastifyApplication).getHttpAdapter().getInstance();
  fastify.addContentTypeParser('*', (_request, _payload, done) => done(null));
}

describeOnEachAdapter('an unparsed body', { controllers: [Routes, Scoped], configure }, (app) => {
  const post = async (path: string, body: unknown = 'ann,100', type = 'text/csv') => {
    const headers = { 'Idempotency-Key': 'k', 'Content-Type': type, Connection: 'close' };
    const request = { method: 'POST', headers, body, duplex: 'half' } as RequestInit;
    const response = await fetch(`${await app().nest.getUrl()}/${path}`, request);
    return { status: response.status, text: await response.text() };
  };
  const chunked = (...chunks: string[]) => Readable.from(chunks.map((chunk) => Buffer.from(chunk)));

  it.each(['user', 'request', 'scoped', 'discards'])('is ignored if /%s does not read it', async (path) => {
    const first = await post(path);
    expect([first.status, await post(path), app().calls.count]).toEqual([201, first, 1]);
  });

  it('is ignored if it is multipart, and the route does not read it', async () => {
    expect(await post('user', '--a--', 'multipart/form-data; boundary=a')).toEqual({
      status: 201,
      text: 'ann',
    });
  });

  it.each(Object.keys(READERS))('fails a handler that reads it by %s, which gets no data', async (how) => {
    const { status, text: problem } = await post(`reads/${how}`, chunked('ann,100', 'bob,900'));
    expect(JSON.parse(problem)).toMatchObject({ code: 'LOCK_CONFIG_INVALID', outcome: 'unknown' });
    expect([status, received, app().calls.count]).toEqual([500, [], 0]);
  });

  it('stores no response of a handler that catches the failed read', async () => {
    expect((await post('catches')).status).toBe(500);
    // The handler has run, so its retry stops.
    expect(JSON.parse((await post('catches')).text)).toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
  });

  it('fails before the handler if a parameter decorator has read it', async () => {
    expect(JSON.parse((await post('decorator')).text)).toMatchObject({ status: 500, outcome: 'not-started' });
    expect(app().calls.count).toBe(0);
  });

  it('may be read if it is empty', async () => {
    const headers = { 'Content-Type': 'text/csv', 'Transfer-Encoding': 'chunked' };
    expect(await app().send('/reads/iterator', { key: 'k', headers })).toMatchObject({ status: 201 });
  });

  it('may be read if the route sets fingerprint', async () => {
    expect(await post('uncompared')).toEqual({ status: 201, text: 'ann,100' });
  });
});

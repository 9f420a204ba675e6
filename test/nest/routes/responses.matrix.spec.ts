import type { ServerResponse } from 'node:http';
import { PassThrough } from 'node:stream';

import {
  type CallHandler,
  Controller,
  Header,
  Inject,
  Post,
  Query,
  Res,
  StreamableFile,
} from '@nestjs/common';
import { Idempotent, SkipIdempotency } from 'nestjs-distributed-lock';
import { tap } from 'rxjs';

import { until } from '../../support/eventually.js';
import { type AnyResponse, Calls } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN, runsOf } from './applications.js';

class Report {
  rows = 'x'.repeat(300_000);
}

describe.each([
  ['Express', 'idempotentRoutes'],
  ['Fastify', 'idempotentRoutes'],
  ['Express', 'the class decorator'],
  ['Fastify', 'the class decorator'],
] as const)('a response that cannot be replayed as it was, on %s under %s', (adapter, cover) => {
  const apps = new Applications(adapter);
  let stream: PassThrough;
  let errors: string[];

  function start({ followsAdvice = false } = {}) {
    const Advice = (): MethodDecorator => (followsAdvice ? SkipIdempotency() : () => undefined);
    @Controller()
    class Site {
      constructor(@Inject(Calls) private readonly calls: Calls) {}

      @Post('login')
      @Advice()
      login(@Res({ passthrough: true }) response: AnyResponse, @Query('remember') remember?: string) {
        if (remember) response.header('Set-Cookie', 'session=1');
      }

      @Post('chat')
      @Advice()
      chat() {
        stream = new PassThrough();
        stream.write('first');
        return new StreamableFile(stream);
      }

      @Post('file')
      @Header('Set-Cookie', 'seen=1')
      file() {
        return this.calls.run(new StreamableFile(Buffer.from('whole')));
      }

      @Post('search')
      @Advice()
      search(@Query('plain') plain?: string) {
        return this.calls.run(plain ? { rows: new Report().rows } : new Report());
      }
    }
    if (cover === 'the class decorator') Idempotent()(Site);
    errors = [];
    const intercept = (_: unknown, next: CallHandler) =>
      next.handle().pipe(tap({ error: ({ message }) => errors.push(message) }));
    const csrf = (_: unknown, response: ServerResponse, next: () => void) => {
      response.setHeader('Set-Cookie', 'csrf=1');
      next();
    };
    return apps.start([Site], {
      options: { idempotentRoutes: cover === 'idempotentRoutes' },
      configure: (nest) => nest.useGlobalInterceptors({ intercept }).use(csrf),
    });
  }

  it('warns once of a cookie, even if the first response had none', async () => {
    const app = await start();
    await app.twice('/login', OF_ANN);
    expect(apps.warned('COOKIE_NOT_REPLAYED')).toEqual([]);
    for (const key of ['a', 'b']) await app.twice('/login?remember=1', { ...OF_ANN, key });
    expect(apps.warned('COOKIE_NOT_REPLAYED')).toEqual(['Site.login']);
  });

  it('warns of neither a complete file nor a cookie that a replay gets too', async () => {
    expect(await runsOf(await start(), '/file')).toBe(1);
    expect([...apps.warned('COOKIE_NOT_REPLAYED'), ...apps.warned('STREAM_HELD_BACK')]).toEqual([]);
  });

  it('warns while it holds a stream back, and still replays it', async () => {
    const responses = (await start()).twice('/chat', OF_ANN);
    await until('it has warned', () => apps.warned('STREAM_HELD_BACK').length > 0);
    stream.end(' last');
    expect(await responses).toMatchObject([{ text: 'first last' }, { text: 'first last' }]);
    expect(apps.warned('STREAM_HELD_BACK')).toEqual(['Site.chat']);
  });

  it.each(['/search', '/search?plain=1'])(
    'names the exemption if %s is too large to replay',
    async (path) => {
      expect(await (await start()).twice(path, OF_ANN)).toMatchObject([{ status: 201 }, { status: 500 }]);
      expect(errors).toEqual([expect.stringContaining('@SkipIdempotency()')]);
    },
  );

  it('sends the cookie, the first chunk and the large response once the routes are exempt', async () => {
    const app = await start({ followsAdvice: true });
    const [, retry] = await app.twice('/login?remember=1', { key: 'k' });
    expect(retry.headers['set-cookie']).toContain('session=1');
    expect(await runsOf(app, '/search')).toBe(2);
    const headers = { ...OF_ANN.headers, 'idempotency-key': 'k', connection: 'close' };
    const reader = (
      await fetch(`${await app.nest.getUrl()}/chat`, { method: 'POST', headers })
    ).body!.getReader();
    expect(String(Buffer.from((await reader.read()).value))).toBe('first');
    stream.end();
    expect((await reader.read()).done).toBe(true);
  });
});

import {
  ConflictException,
  Controller,
  HttpCode,
  Post,
  Res,
  UseInterceptors,
  type NestInterceptor,
} from '@nestjs/common';
import { Idempotent } from 'nestjs-distributed-lock';
import { map } from 'rxjs';

import { Calls, describeOnEachAdapter, expectReplay, type AnyResponse } from './http-adapters.js';

const replayHeaders = ['X-Job-Id', 'retry-after', 'location'];

let intercepted = 0;
const numbered: NestInterceptor = {
  intercept: (context, next) =>
    next.handle().pipe(
      map((data: unknown) => {
        context
          .switchToHttp()
          .getResponse<AnyResponse>()
          .header('X-Job-Id', `intercepted ${(intercepted += 1)}`);
        return data;
      }),
    ),
};

class Job {
  state = 'queued';
}

@Controller()
class Jobs {
  constructor(private readonly calls: Calls) {}

  @Post('plain')
  @HttpCode(202)
  @Idempotent({ replayHeaders })
  async plain(@Res({ passthrough: true }) response: AnyResponse) {
    return this.#enqueue(response, { state: 'queued' });
  }

  @Post('instance')
  @HttpCode(202)
  @Idempotent({ replayHeaders })
  async instance(@Res({ passthrough: true }) response: AnyResponse) {
    return this.#enqueue(response, new Job());
  }

  @Post('business-key')
  @HttpCode(202)
  @Idempotent('job', { replayHeaders })
  async businessKey(@Res({ passthrough: true }) response: AnyResponse) {
    return this.#enqueue(response, { state: 'queued' });
  }

  @Post('stored-error')
  @Idempotent({ replayHeaders })
  async storedError(@Res({ passthrough: true }) response: AnyResponse) {
    throw await this.#enqueue(response, new ConflictException());
  }

  @Post('intercepted')
  @UseInterceptors(numbered)
  @Idempotent({ replayHeaders })
  async intercepted() {
    return { state: 'queued' };
  }

  @Post('unlisted')
  @Idempotent()
  async unlisted(@Res({ passthrough: true }) response: AnyResponse) {
    return this.#enqueue(response, { state: 'queued' });
  }

  #enqueue<T>(response: AnyResponse, result: T): Promise<T> {
    return this.calls.run((run) => {
      response.header('X-Job-Id', `job ${run}`).header('Retry-After', '30').header('Location', '/jobs/1');
      response.header('Set-Cookie', 'session=1').header('X-Other', 'other');
      return result;
    });
  }
}

describeOnEachAdapter('replayHeaders', { controllers: [Jobs] }, (app) => {
  it.each(['plain', 'instance', 'business-key', 'stored-error'])(
    'replays the listed headers, and no others: %s',
    async (route) => {
      const [first, again] = await app().twice(`/${route}`, { key: 'k' });
      expectReplay(again);
      expect(again).toMatchObject({ status: first.status, text: first.text });
      expect(again.headers).toMatchObject({ 'x-job-id': 'job 1', 'retry-after': '30', location: '/jobs/1' });
      expect(first.headers).toMatchObject({ 'set-cookie': ['session=1'], 'x-other': 'other' });
      expect([again.headers['set-cookie'], again.headers['x-other']]).toEqual([undefined, undefined]);
      expect(app().calls.count).toBe(1);
    },
  );

  it('replays the first value of a header that an interceptor sets', async () => {
    intercepted = 0;
    const responses = await app().twice('/intercepted', { key: 'k' });
    expect(responses.map(({ headers }) => headers['x-job-id'])).toEqual(['intercepted 1', 'intercepted 1']);
  });

  it('does not apply to other routes', async () => {
    const [, again] = await app().twice('/unlisted', { key: 'k' });
    expectReplay(again);
    expect(again.headers['x-job-id']).toBeUndefined();
  });
});

it.each<[unknown, RegExp]>([
  [['Set-Cookie'], /"Set-Cookie".*session/],
  [['X-Job-Id', 'SET-COOKIE2'], /"SET-COOKIE2".*session/],
  [['cookie'], /"cookie".*session/],
  [['Content-Length'], /"Content-Length".*each response/],
  [['Idempotency-Status'], /"Idempotency-Status".*each response/],
  [['Set-Cookie '], /a list of header names/],
  [[7], /a list of header names/],
  ['X-Job-Id', /a list of header names/],
])('rejects replayHeaders: %j', (given, why) => {
  expect(() => Idempotent({ replayHeaders: given as never })).toThrow(why);
});

const origin = 'https://shop.example';

describeOnEachAdapter(
  'the CORS setting of docs/idempotency/routes.md',
  {
    controllers: [Jobs],
    configure: (nest) => nest.enableCors({ origin, exposedHeaders: ['Retry-After', 'Idempotent-Replayed'] }),
  },
  (app) => {
    it('lets a page send its key, and read Retry-After and the replay marker', async () => {
      const preflight = await app().send('/instance', {
        method: 'OPTIONS',
        headers: {
          origin,
          'Access-Control-Request-Method': 'POST',
          'Access-Control-Request-Headers': 'idempotency-key',
        },
      });
      expect(preflight.headers['access-control-allow-headers']).toBe('idempotency-key');
      const send = () => app().send('/instance', { key: 'k', headers: { origin } });
      const open = app().calls.close();
      const first = send();
      await app().calls.arrival();
      const duplicate = await send();
      open();
      await first;
      const replay = await send();
      const exposed = {
        'access-control-allow-origin': origin,
        'access-control-expose-headers': expect.stringMatching(/^Retry-After, ?Idempotent-Replayed$/),
      };
      expect(duplicate).toMatchObject({
        status: 409,
        headers: { ...exposed, 'retry-after': expect.any(String) },
      });
      expect(replay).toMatchObject({ status: 202, headers: { ...exposed, 'idempotent-replayed': 'true' } });
    });
  },
);

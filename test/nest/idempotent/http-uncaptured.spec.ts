import { createReadStream } from 'node:fs';
import { Readable } from 'node:stream';

import {
  Controller,
  Next,
  Post,
  Res,
  Sse,
  StreamableFile,
  UseInterceptors,
  type CallHandler,
  type ExecutionContext,
  type NestInterceptor,
  type Type,
} from '@nestjs/common';
import { Idempotent } from 'nestjs-distributed-lock';
import { map, type Observable } from 'rxjs';

import { Calls, describeOnEachAdapter, problemOf, bootErrorOf, type AnyResponse } from './http-adapters.js';

interface BareResponse extends AnyResponse {
  /** Node's own response; with Express, the response is one itself. */
  readonly raw?: BareResponse;
  setHeader(name: string, value: string): void;
  end(text: string): void;
}

async function* brokenOff(): AsyncGenerator<Buffer> {
  yield Buffer.from('content');
  await new Promise(setImmediate);
  throw new Error('the disk is gone');
}

const breakingFile = (): StreamableFile => new StreamableFile(Readable.from(brokenOff()));

/** Turns a result into a file in an interceptor, where the library does not read it ahead. */
class Breaking implements NestInterceptor {
  intercept(_context: ExecutionContext, next: CallHandler): Observable<unknown> {
    return next.handle().pipe(map(breakingFile));
  }
}

@Controller('responses')
class Responses {
  constructor(private readonly calls: Calls) {}

  @Post('large')
  @Idempotent({ maxResultBytes: 1_000 })
  async large(): Promise<string> {
    return this.calls.run('content'.repeat(200));
  }

  @Post('large-file')
  @Idempotent({ maxResultBytes: 1_000 })
  async largeFile(): Promise<StreamableFile> {
    return this.calls.run(() => new StreamableFile(Readable.from(Array(200).fill(Buffer.from('content')))));
  }

  @Post('large-entity')
  @Idempotent({ maxResultBytes: 1_000 })
  async largeEntity(): Promise<Receipt> {
    return this.calls.run(new Receipt());
  }

  @Post('past-nest')
  @Idempotent()
  async pastNest(@Res({ passthrough: true }) response: BareResponse): Promise<string> {
    (response.raw ?? response).end('content');
    return this.calls.run('more');
  }

  @Post('by-response')
  @Idempotent()
  async byResponse(@Res({ passthrough: true }) response: AnyResponse): Promise<void> {
    await this.calls.run(undefined);
    response.status(202).send('content');
  }

  @Post('failing-file')
  @Idempotent()
  async failingFile(): Promise<StreamableFile> {
    return this.calls.run(() => new StreamableFile(createReadStream('/no/such/file')));
  }

  @Post('breaking-file')
  @Idempotent()
  async breakingFile(): Promise<StreamableFile> {
    return this.calls.run(breakingFile);
  }

  @Post('breaking-behind')
  @UseInterceptors(Breaking)
  @Idempotent()
  async breakingBehind(): Promise<string> {
    return this.calls.run('kept');
  }
}

class Receipt {
  readonly content = 'content'.repeat(200);
}

const key = 'k1';

describeOnEachAdapter('a response that cannot be stored', { controllers: [Responses] }, (app) => {
  it.each([
    ['large', /^201$/, 'content'.repeat(200)],
    ['large-file', /^201$/, 'content'.repeat(200)],
    ['large-entity', /^201$/, 'content'.repeat(200)],
    ['past-nest', /^201$/, 'content'],
    ['by-response', /^202$/, 'content'],
    ['failing-file', /^[45]/, ''], // each adapter has a status of its own
  ])(
    'is sent once, and a retry gets an error that says the work was done: %s',
    async (path, status, text) => {
      const [first, second] = await app().twice(`/responses/${path}`, { key });
      expect(first.text).toContain(text);
      expect(String(first.status)).toMatch(status);
      expect(problemOf(second)).toEqual({
        sent: 500,
        type: 'about:blank',
        title: 'Internal Server Error',
        status: 500,
        detail: expect.stringMatching(
          /done by an earlier request .*response was not stored\. Nothing was repeated/,
        ),
        code: 'IDEMPOTENCY_RESULT_OMITTED',
        outcome: 'committed',
      });
      expect(app().calls.count).toBe(1);
    },
  );

  it.each(['breaking-file', 'breaking-behind'])(
    'breaks off with its source, and no other response is sent behind its beginning: %s',
    async (path) => {
      const first = await app()
        .send(`/responses/${path}`, { key })
        .catch(() => undefined);
      expect(first?.text ?? '').not.toContain('content');
    },
  );

  it('is not mistaken for a complete one when its source failed', async () => {
    await app()
      .send('/responses/breaking-file', { key })
      .catch(() => undefined);
    const second = await app().send('/responses/breaking-file', { key });
    expect(problemOf(second)).toMatchObject({ sent: 500, code: 'IDEMPOTENCY_RESULT_OMITTED' });
    expect(app().calls.count).toBe(1);
  });
});

@Controller()
class WithResponse {
  @Post()
  @Idempotent()
  async run(@Res() _response: unknown): Promise<void> {}
}

@Controller()
class WithNext {
  @Idempotent()
  @Post()
  async run(@Next() _next: unknown): Promise<void> {}
}

@Controller()
class Events {
  @Sse()
  @Idempotent()
  async run(): Promise<never> {
    return Promise.reject(new Error('never called'));
  }
}

describe.each(['Express', 'Fastify'] as const)('at boot on %s, @Idempotent()', (adapter) => {
  it.each<[string, Type, RegExp]>([
    ['@Res()', WithResponse, /WithResponse\.run: .*passthrough: true/],
    ['@Next()', WithNext, /WithNext\.run: .*Return the body.*@Redirect/],
    ['@Sse()', Events, /Events\.run: a stream of events/],
  ])('is rejected with %s, each time', async (_what, controller, why) => {
    for (let turn = 0; turn < 2; turn += 1)
      expect(await bootErrorOf(adapter, { controllers: [controller] })).toMatchObject({
        message: expect.stringMatching(why),
      });
  });
});

import { Readable } from 'node:stream';
import { gzipSync } from 'node:zlib';

import {
  Catch,
  ClassSerializerInterceptor,
  Controller,
  Get,
  GoneException,
  Head,
  HttpCode,
  HttpException,
  Injectable,
  Logger,
  NotFoundException,
  Post,
  RequestTimeoutException,
  Res,
  StreamableFile,
  type ArgumentsHost,
  type CallHandler,
  type ExceptionFilter,
  type ExecutionContext,
  type INestApplication,
  type NestInterceptor,
} from '@nestjs/common';
import { Reflector } from '@nestjs/core';
import { Exclude, Expose } from 'class-transformer';
import {
  Idempotent,
  IdempotencyService,
  LeaseLostError,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';
import { map, of, raceWith, Subject, type Observable } from 'rxjs';
import { BaseEntity, Column, Entity, PrimaryColumn } from 'typeorm';

import { eventually } from '../../support/eventually.js';
import {
  Calls,
  describeOnEachAdapter,
  expectReplay,
  type TestResponse,
  type AnyResponse,
  type AppParts,
  GUEST,
} from './http-adapters.js';
import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';

@Entity()
class Customer extends BaseEntity {
  @PrimaryColumn()
  id!: number;

  @Column()
  first!: string;

  @Column()
  last!: string;

  @Exclude()
  @Column()
  password!: string;

  @Column({ type: 'datetime' })
  createdAt!: Date;

  @Expose()
  get name(): string {
    return `${this.first} ${this.last}`;
  }
}

function customer(id: number): Customer {
  const data = { id, first: 'Zoë', last: 'Lee', password: 's3cret', createdAt: new Date(1_700_000_000_123) };
  return Object.assign(new Customer(), data);
}

const CUSTOMER =
  '{"id":1,"first":"Zoë","last":"Lee","createdAt":"2023-11-14T22:13:20.123Z","name":"Zoë Lee"}';

@Controller('responses')
class Responses {
  constructor(private readonly calls: Calls) {}

  @Post('entity')
  @Idempotent()
  async entity(): Promise<Customer> {
    return this.calls.run(customer);
  }

  @Post('accepted')
  @HttpCode(202)
  @Idempotent({ waitMs: 10_000 })
  async accepted(@Res({ passthrough: true }) response: AnyResponse): Promise<object> {
    response.header('Location', '/customers/1');
    return this.calls.run((run) => ({ list: [customer(run)] }));
  }

  @Post('plain')
  @HttpCode(202)
  @Idempotent()
  async plain(): Promise<object> {
    return this.calls.run((run) => ({ run }));
  }

  @Post('file')
  @Idempotent()
  async file(): Promise<StreamableFile> {
    const disposition = 'attachment; filename="a.csv"';
    const pieces = [Buffer.from([0, 255, 128]), Buffer.from('end')];
    return this.calls.run(() => new StreamableFile(Readable.from(pieces), { type: 'text/csv', disposition }));
  }

  @Post('readable')
  @Idempotent()
  async readable(): Promise<unknown> {
    return this.calls.run(() => Readable.from([Buffer.from('con'), Buffer.from('tent')]));
  }

  @Post('web-stream')
  @Idempotent()
  async webStream(): Promise<unknown> {
    return this.calls.run(() => new Blob(['content']).stream());
  }

  @Post('web-response')
  @Idempotent()
  async webResponse(): Promise<unknown> {
    return this.calls.run(() => new Response('content', { status: 202 }));
  }

  @Post('observable')
  @Idempotent()
  async observable(): Promise<unknown> {
    return this.calls.run((run) => of(0, customer(run)));
  }

  @Post('empty')
  @HttpCode(204)
  @Idempotent()
  async empty(): Promise<Customer> {
    return this.calls.run(customer);
  }

  @Head('head')
  @Idempotent()
  async head(): Promise<Customer> {
    return this.calls.run(customer);
  }

  @Get('get')
  @Idempotent()
  async get(): Promise<Customer> {
    return this.calls.run(customer);
  }

  @Post('missing')
  @Idempotent()
  async missing(): Promise<void> {
    await this.calls.run(undefined);
    throw new NotFoundException('no such customer');
  }
}

@Controller('gone')
class Gone {
  constructor(private readonly calls: Calls) {}

  @Post()
  @Idempotent()
  async gone(): Promise<void> {
    await this.calls.run(undefined);
    throw new GoneException('no longer');
  }
}

/**
 * An interceptor that makes each response different: it sets a new ETag, and modifies a `Customer` that the handler
 * returns.
 */
@Injectable()
class Stamp implements NestInterceptor {
  turns = 0;

  intercept(context: ExecutionContext, next: CallHandler): Observable<unknown> {
    const turn = (this.turns += 1);
    const response = context.switchToHttp().getResponse<AnyResponse>();
    return next.handle().pipe(
      map((result: unknown) => {
        if (result instanceof Customer) result.last += ` ${turn}`;
        response.header('ETag', `"${turn}"`);
        return result;
      }),
    );
  }
}

@Catch(HttpException)
class StampedErrors implements ExceptionFilter {
  turns = 0;

  catch(error: HttpException, host: ArgumentsHost): void {
    const response = host.switchToHttp().getResponse<AnyResponse>();
    const body = JSON.stringify({ message: error.message, turn: (this.turns += 1) });
    const status = error.getStatus() === 410 ? 200 : error.getStatus();
    response.status(status).header('Content-Type', 'application/json').send(body);
  }
}

const store = memoryIdempotencyStore();
const parts: AppParts = {
  controllers: [Responses],
  idempotency: { store: () => store },
  configure: (nest) => nest.useGlobalInterceptors(new ClassSerializerInterceptor(nest.get(Reflector))),
};
let tests = 0;
let key = '';
beforeEach(() => (key = `k${(tests += 1)}`));

/** Asserts that `second` is a replay of `first`, with the same status, body bytes and descriptive headers. */
function expectSame(first: TestResponse, second: TestResponse): void {
  expectReplay(second);
  expect(second.status).toBe(first.status);
  expect(second.bytes).toEqual(first.bytes);
  for (const name of ['content-type', 'content-disposition', 'content-encoding', 'etag', 'location'])
    expect([name, second.headers[name]]).toEqual([name, first.headers[name]]);
}

describeOnEachAdapter('what the client got', parts, (app) => {
  it.each([
    ['entity', 201, CUSTOMER],
    ['accepted', 202, `{"list":[${CUSTOMER}]}`],
    ['file', 201, undefined],
    ['readable', 201, 'content'],
    ['web-stream', 201, 'content'],
    ['web-response', 202, 'content'],
    ['observable', 201, CUSTOMER],
    ['empty', 204, ''],
  ])('is replayed, byte for byte: %s', async (path, status, text) => {
    const [first, second] = await app().twice(`/responses/${path}`, { key });
    expect([first.status, first.bytes]).toEqual([status, Buffer.from(text ?? [0, 255, 128, 101, 110, 100])]);
    expectSame(first, second);
    expect(app().calls.count).toBe(1);
  });

  it.each([
    ['HEAD', 'head'],
    ['GET', 'get'],
  ])('is replayed to %s', async (method, path) => {
    const [first, second] = await app().twice(`/responses/${path}`, { method, key });
    expect(first).toMatchObject({ status: 200, text: method === 'HEAD' ? '' : CUSTOMER });
    expectSame(first, second);
    expect(app().calls.count).toBe(1);
  });

  it('keeps what a serializer hides out of the record', async () => {
    const settle = jest.spyOn(store, 'settle');
    await app().send('/responses/entity', { key });
    const written = JSON.stringify(settle.mock.calls);
    settle.mockRestore();
    expect(written).toContain('Zoë');
    expect(written).not.toContain('s3cret');
  });

  it('is sent with a warning if the store does not accept it', async () => {
    const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation();
    const settle = store.settle.bind(store);
    const failing = jest
      .spyOn(store, 'settle')
      .mockImplementation((id, ownerId, ending, timeoutMs) =>
        ending.kind === 'answered'
          ? Promise.reject(new Error('out of memory'))
          : settle(id, ownerId, ending, timeoutMs),
      );
    const { status } = await app().send('/responses/entity', { key });
    const warnings = warningsIn(warn, 'RESPONSE_NOT_STORED');
    for (const spy of [warn, failing]) spy.mockRestore();
    expect([status, warnings]).toEqual([201, [expect.stringMatching(/Responses\.entity.*out of memory/)]]);
  });

  it.each(['entity', 'file'])('is stored for a client that has disconnected: %s', async (path) => {
    const open = app().calls.close();
    const gone = new AbortController();
    const first = app().send(`/responses/${path}`, { key, signal: gone.signal });
    await app().calls.arrival();
    gone.abort();
    await expect(first).rejects.toMatchObject({ name: 'AbortError' });
    open();
    const call = { key, caller: GUEST, operation: `POST /responses/${path}` };
    await eventually(async () =>
      expect(await app().nest.get(IdempotencyService).inspect(call)).toMatchObject({ state: 'done' }),
    );
    const [second, third] = await app().twice(`/responses/${path}`, { key });
    expect(second.status).toBe(201);
    expectReplay(second);
    expectSame(second, third);
    expect(app().calls.count).toBe(1);
  });

  it.each([
    [{ status: 'PAID', value: 1 }, '{"status":"PAID","value":1}'],
    [undefined, ''],
  ])('is the result that an operator has set for a lost call: %j', async (found, text) => {
    app().calls.failWith = new LeaseLostError('frozen', { key: 'invoice:1', reason: 'expired' });
    expect(await app().send('/responses/entity', { key })).toMatchObject({ status: 503 });
    const call = { key, caller: GUEST, operation: 'POST /responses/entity' };
    const settled = app().nest.get(IdempotencyService).resolve(call, found);
    await expect(settled).resolves.toBe('resolved');
    const response = await app().send('/responses/entity', { key });
    expect(response).toMatchObject({ status: 201, text });
    expectReplay(response);
  });

  it('is also sent to a request that arrived meanwhile', async () => {
    const open = app().calls.close();
    const both = [1, 2].map(() => app().send('/responses/accepted', { key }));
    await app().calls.arrival();
    open();
    const [one, other] = await Promise.all(both);
    expect(other?.text).toBe(one?.text);
    expect([one?.status, other?.status]).toEqual([202, 202]);
    expect(app().calls.count).toBe(1);
  });
});

interface Sending extends AnyResponse {
  readonly headersSent?: boolean;
  readonly raw?: { readonly headersSent: boolean };
}

/** An interceptor that simulates a request timeout when the test triggers it. */
class ManualTimeout implements NestInterceptor {
  #response!: Sending;
  #timer = new Subject<never>();

  intercept(context: ExecutionContext, next: CallHandler): Observable<unknown> {
    this.#response = context.switchToHttp().getResponse<Sending>();
    this.#timer = new Subject<never>();
    return next.handle().pipe(raceWith(this.#timer));
  }

  /** Fails the request with a `RequestTimeoutException`, as a timeout interceptor does. */
  giveUp(): void {
    this.#timer.error(new RequestTimeoutException());
  }

  /**
   * Simulates a timeout middleware whose timer fires: it responds with 504, unless a response has already been sent.
   */
  respondUnlessSent(): void {
    const { headersSent } = this.#response.raw ?? this.#response;
    if (!headersSent) this.#response.status(504).send('too late');
  }
}

const manualTimeout = new ManualTimeout();
const withTimeouts: AppParts = {
  ...parts,
  configure: (nest) =>
    nest.useGlobalInterceptors(new ClassSerializerInterceptor(nest.get(Reflector)), manualTimeout),
};

describeOnEachAdapter('a response that came after a timeout', withTimeouts, (app) => {
  it('is stored for the retry', async () => {
    const open = app().calls.close();
    const first = app().send('/responses/plain', { key });
    await app().calls.arrival();
    manualTimeout.giveUp();
    expect(await first).toMatchObject({ status: 408 });
    open();
    const call = { key, caller: GUEST, operation: 'POST /responses/plain' };
    await eventually(async () =>
      expect(await app().nest.get(IdempotencyService).inspect(call)).toMatchObject({ state: 'done' }),
    );
    const second = await app().send('/responses/plain', { key });
    expect(second).toMatchObject({ status: 202, text: '{"run":1}' });
    expectReplay(second);
    expect(app().calls.count).toBe(1);
  });

  it('is sent whole when a timer responds while it is being stored', async () => {
    const settle = store.settle.bind(store);
    const slow = jest.spyOn(store, 'settle').mockImplementation((...given) => {
      if (given[2].kind === 'answered') manualTimeout.respondUnlessSent();
      return settle(...given);
    });
    const [first, second] = await app().twice('/responses/entity', { key });
    slow.mockRestore();
    expect(first).toMatchObject({ status: 201, text: CUSTOMER });
    expectSame(first, second);
  });
});

const stamped: AppParts = {
  ...parts,
  controllers: [Responses, Gone],
  configure: (nest) => {
    nest.useGlobalInterceptors(new ClassSerializerInterceptor(nest.get(Reflector)), new Stamp());
    nest.useGlobalFilters(new StampedErrors());
  },
};

describeOnEachAdapter('what interceptors and filters made of a response', stamped, (app) => {
  it('is replayed without being changed by them again', async () => {
    const [first, second] = await app().twice('/responses/entity', { key });
    expect(first).toMatchObject({ text: expect.stringContaining('Lee 1'), headers: { etag: '"1"' } });
    expectSame(first, second);
  });

  it.each([
    ['an error', '/responses/missing', 404, '{"message":"no such customer","turn":1}'],
    ['made of an error', '/gone', 200, '{"message":"no longer","turn":1}'],
  ])('is replayed where it is %s', async (_what, path, status, text) => {
    const [first, second] = await app().twice(path, { key });
    expect(first).toMatchObject({ status, text });
    expectSame(first, second);
    expect(app().calls.count).toBe(1);
  });
});

/**
 * Adds gzip compression for clients that accept it. Like real middleware and plugins, it runs after all other
 * processing of the response.
 */
function compress(nest: INestApplication): void {
  parts.configure?.(nest);
  const isWanted = ({ headers }: Incoming): boolean => headers['accept-encoding'] === 'gzip';
  const adapter = nest.getHttpAdapter();
  if (adapter.getType() === 'fastify') {
    const fastify = adapter.getInstance() as { addHook(name: string, hook: unknown): void };
    fastify.addHook('onSend', async (incoming: Incoming, reply: AnyResponse, payload: string) => {
      if (isWanted(incoming)) reply.header('Content-Encoding', 'gzip');
      return Promise.resolve(isWanted(incoming) ? gzipSync(payload) : payload);
    });
    return;
  }
  nest.use((incoming: Incoming, response: Outgoing, next: () => void) => {
    const end = response.end.bind(response);
    response.end = (body, ...more) => {
      if (!isWanted(incoming)) return end(body, ...more);
      response.setHeader('Content-Encoding', 'gzip');
      response.removeHeader('Content-Length');
      return end(gzipSync(body));
    };
    next();
  });
}

interface Incoming {
  readonly headers: Readonly<Record<string, string>>;
}
interface Outgoing {
  end(body: Buffer, ...more: unknown[]): unknown;
  setHeader(name: string, value: string): void;
  removeHeader(name: string): void;
}

describeOnEachAdapter('a compressed response', { ...parts, configure: compress }, (app) => {
  it('is compressed for each client that accepts it', async () => {
    const zipped = { key, headers: { 'Accept-Encoding': 'gzip' } };
    const [first, second] = await app().twice('/responses/entity', zipped);
    expect(first.headers['content-encoding']).toBe('gzip');
    expectSame(first, second);
    const plain = await app().send('/responses/entity', { key });
    expect(plain.headers).not.toHaveProperty('content-encoding');
    expect(plain.text).toBe(CUSTOMER);
  });
});

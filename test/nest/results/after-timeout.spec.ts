import {
  ClassSerializerInterceptor,
  Controller,
  Headers,
  Inject,
  Logger,
  Post,
  Req,
  RequestTimeoutException,
  Res,
  type CallHandler,
  type NestInterceptor,
} from '@nestjs/common';
import { Reflector } from '@nestjs/core';
import { Idempotent, memoryIdempotencyStore, type IdempotencyStore } from 'nestjs-distributed-lock';
import { raceWith, Subject, tap } from 'rxjs';
import { DataSource } from 'typeorm';

import { databaseAt } from '../../support/store-places.js';
import { eventually } from '../../support/eventually.js';
import {
  Calls,
  describeOnEachAdapter,
  expectReplay,
  type AnyResponse,
  type AppParts,
  type Sent,
} from '../idempotent/http-adapters.js';
import { Customer, ENTITIES } from './entities.js';

const customer = (id: number) => Object.assign(new Customer(), { id, password: 's3cret' });

class Receipt {}

@Controller()
class Routes {
  constructor(@Inject(Calls) private readonly calls: Calls) {}

  @Post('entity')
  @Idempotent()
  async entity(@Headers('x-trace') _trace: string) {
    return this.calls.run(customer);
  }

  @Post('shared')
  @Idempotent('customer')
  async shared() {
    return this.calls.run(customer);
  }

  @Post('nothing')
  @Idempotent()
  async nothing() {
    await this.calls.run(undefined);
  }

  @Post('unknown')
  @Idempotent()
  async unknown() {
    return this.calls.run(new Receipt());
  }

  @Post('status')
  @Idempotent()
  async status(@Res({ passthrough: true }) response: AnyResponse) {
    response.status(202);
    return this.calls.run(customer);
  }

  @Post('own-error')
  @Idempotent()
  async ownError(@Req() request: { res?: AnyResponse }) {
    request.res?.status(400).send('no');
    return this.calls.run(customer);
  }
}

class Timeout implements NestInterceptor {
  failsOnResult = false;
  #timer = new Subject<never>();

  intercept(_context: unknown, next: CallHandler) {
    this.#timer = new Subject<never>();
    const failOnce = () => {
      if (!this.failsOnResult) return;
      this.failsOnResult = false;
      throw new RequestTimeoutException();
    };
    return next.handle().pipe(raceWith(this.#timer), tap(failOnce));
  }

  expire() {
    this.#timer.error(new RequestTimeoutException());
  }
}

const timeout = new Timeout();
/** The bodies that were written to the record. */
let stored: string[];
let beforeCompletion: (() => Promise<unknown>) | undefined;

function watchedStore(): IdempotencyStore {
  [stored, beforeCompletion] = [[], undefined];
  const store = memoryIdempotencyStore();
  const settle = store.settle.bind(store);
  store.settle = async (...args) => {
    const ending = args[2];
    if (ending.kind === 'done') await beforeCompletion?.();
    const outcome = await settle(...args);
    if ('result' in ending) stored.push(ending.result.body);
    return outcome;
  };
  return store;
}

const source = databaseAt(':memory:', { entities: ENTITIES });
beforeAll(() => source.initialize());
afterAll(() => source.destroy());

const parts: AppParts = {
  controllers: [Routes],
  providers: [{ provide: DataSource, useValue: source }],
  idempotency: {
    store: watchedStore,
    caller: ({ headers }: { headers: Record<string, string> }) => headers['authorization'],
  },
  configure: (nest) =>
    nest.useGlobalInterceptors(new ClassSerializerInterceptor(nest.get(Reflector)), timeout),
};

const as = (user: string): Sent => ({ key: 'k1', headers: { Authorization: user } });

const encryption = {
  encrypt: (text: string) => Buffer.from(text).toString('hex'),
  decrypt: (text: string) => Buffer.from(text, 'hex').toString(),
};
const encrypted = { ...parts, idempotency: { ...parts.idempotency, encryption } };

describeOnEachAdapter('a retry with a business key and encryption, after a timeout', encrypted, (app) => {
  it('gets the entity only as its first user', async () => {
    timeout.failsOnResult = true;
    expect(await app().send('/shared', as('ann'))).toMatchObject({ status: 408 });
    // Before the first replay, and after it.
    for (let round = 0; round < 2; round += 1) {
      expect((await app().send('/shared', as('bob'))).text).toContain('IDEMPOTENCY_KEY_REUSED');
      expect(await app().send('/shared', as('ann'))).toMatchObject({ status: 201, text: '{"id":1}' });
    }
    expect(app().calls.count).toBe(1);
  });
});

describeOnEachAdapter('a retry after a timeout interceptor has responded', parts, (app, adapter) => {
  afterEach(() => {
    expect(app().calls.count).toBe(1);
    expect(stored.join()).not.toContain('s3cret');
    jest.restoreAllMocks();
  });

  async function timeOut(path: string) {
    const finish = app().calls.close();
    const first = app().send(path, as('ann'));
    await app().calls.arrival();
    timeout.expire();
    expect(await first).toMatchObject({ status: 408 });
    finish();
    await eventually(() => expect(stored).toHaveLength(1));
  }

  async function expectReplays(path: string) {
    for (const retry of await app().twice(path, as('ann'))) {
      expect(retry).toMatchObject({ status: 201, text: '{"id":1}' });
      expectReplay(retry);
    }
    expect(stored.at(-1)).toContain('http-body');
  }

  it('gets the entity through its serializer', async () => {
    await timeOut('/entity');
    await expectReplays('/entity');
  });

  it('gets it if the timeout came while the record was completed', async () => {
    beforeCompletion = () => (timeout.expire(), first);
    const first = app().send('/entity', as('ann'));
    expect(await first).toMatchObject({ status: 408 });
    await eventually(() => expect(stored).toHaveLength(2));
    await expectReplays('/entity');
  });

  it('gets it if the timeout came on the way to the serializer', async () => {
    timeout.failsOnResult = true;
    expect(await app().send('/entity', as('ann'))).toMatchObject({ status: 408 });
    await expectReplays('/entity');
  });

  it('gets an empty response if the handler returned nothing', async () => {
    await timeOut('/nothing');
    expect(await app().send('/nothing', as('ann'))).toMatchObject({ status: 201, text: '' });
  });

  it.each([
    ['/unknown', /timeout.*classes: \{ Receipt: \{ type: Receipt \} \}/],
    ['/status', /timeout.*@Res\(\)/],
    ['/shared', /timeout.*business key.*encryption/],
  ])('is rejected for %s, and the warning names the cause', async (path, cause) => {
    const warn = jest.spyOn(Logger.prototype, 'warn');
    await timeOut(path);
    expect((await app().send(path, as('ann'))).text).toContain('IDEMPOTENCY_RESULT_OMITTED');
    expect(warn.mock.calls.join()).toMatch(cause);
  });

  if (adapter === 'Express')
    it('is not confused with an error that the handler sent itself', async () => {
      expect(await app().send('/own-error', as('ann'))).toMatchObject({ status: 400 });
      await eventually(() => expect(stored).toHaveLength(1));
      expect((await app().send('/own-error', as('ann'))).text).toContain('IDEMPOTENCY_RESULT_OMITTED');
    });
});

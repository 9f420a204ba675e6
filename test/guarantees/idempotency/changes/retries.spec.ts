// A request reaches one version of an application, and its retry another. docs/production/changes.md has the rules.
import {
  Body,
  Controller,
  Inject,
  Post,
  VersioningType,
  type INestApplication,
  type Type,
} from '@nestjs/common';
import { Idempotent, memoryIdempotencyStore, memoryStore } from 'nestjs-distributed-lock';

import { HttpApp } from '../../../nest/idempotent/http-adapters.js';
import { Opened } from '../../../support/opened.js';

interface Version {
  readonly controllers: Type[];
  readonly providers?: Type[];
  readonly configure?: (app: INestApplication) => void;
}

interface Order {
  cents: number;
  currency?: string;
}

const opened = new Opened();
let runs: number;

function route(path: string, name?: string): Version {
  @Controller()
  class Routes {
    @Post(path)
    @Idempotent({ name })
    async pay(): Promise<number> {
      return ++runs;
    }
  }
  return { controllers: [Routes] };
}

function service(idempotent: MethodDecorator, Dto: Type<Order>, method = 'pay'): Version {
  class Payments {
    [name: string]: (order: Order) => Promise<number>;
  }
  const descriptor = { value: async (_order: Order) => ++runs, writable: true, configurable: true };
  const decorated = Reflect.decorate([idempotent], Payments.prototype, method, descriptor);
  Object.defineProperty(Payments.prototype, method, decorated);

  @Controller()
  class Routes {
    constructor(@Inject(Payments) private readonly payments: Payments) {}

    @Post('loans/:id')
    pay(@Body() body: object): Promise<number> {
      return this.payments[method]!(Object.assign(new Dto(), body));
    }
  }
  return { controllers: [Routes], providers: [Payments] };
}

class OldDto {
  cents!: number;
}
class DtoWithDefault extends OldDto {
  currency = 'EUR';
}
class DtoWithOptionalField extends OldDto {
  currency?: string = undefined;
}

const REPLAYED = { status: 201, runs: 1 };
const RUN_AGAIN = { status: 201, runs: 2 };
const REJECTED = { status: 422, runs: 1 };

describe.each(['a deploy', 'a rollback'])('A retry across %s', (direction) => {
  async function retryAcross(
    old: Version,
    next: Version,
    { key = undefined as string | undefined, oldPath = '/loans/1', newPath = '/loans/1' } = {},
  ) {
    runs = 0;
    const idempotency = { store: memoryIdempotencyStore(), caller: () => 'alice' };
    const options = { store: memoryStore(), namespace: 'shop', idempotency };
    const requests = [
      { version: old, path: oldPath },
      { version: next, path: newPath },
    ];
    if (direction === 'a rollback') requests.reverse();
    const statuses: number[] = [];
    for (const { version, path } of requests) {
      const app = await HttpApp.start('Express', { ...version, options });
      opened.atEnd(() => app.close());
      statuses.push((await app.send(path, { key, body: { cents: 50 } })).status);
    }
    expect(statuses[0]).toBe(201);
    return { status: statuses[1], runs };
  }

  it.each([
    ['runs again on a new path', 'credits/:id', undefined, RUN_AGAIN],
    ['runs again with a renamed parameter', 'loans/:loanId', undefined, RUN_AGAIN],
    ['is rejected with a renamed parameter and the old name', 'loans/:loanId', 'POST /loans/:id', REJECTED],
    [
      'is replayed on a new path with the old name and parameters',
      'credits/:id',
      'POST /loans/:id',
      REPLAYED,
    ],
  ])('%s', async (_, path, name, expected) => {
    const request = { key: 'payment-1', newPath: `/${path.replace(/:\w+/, '1')}` };
    expect(await retryAcross(route('loans/:id'), route(path, name), request)).toEqual(expected);
  });

  it.each([
    ['runs again if the old name lacks its prefix and version', 'POST /loans/:id', RUN_AGAIN],
    ['is replayed if the old name has its prefix and version', 'POST /api/v1/loans/:id', REPLAYED],
  ])('%s', async (_, name, expected) => {
    const configure = (app: INestApplication) =>
      app.setGlobalPrefix('api').enableVersioning({ type: VersioningType.URI, defaultVersion: '1' });
    const old = { ...route('loans/:id'), configure };
    const request = { key: 'payment-1', oldPath: '/api/v1/loans/1', newPath: '/api/v1/credits/1' };
    expect(await retryAcross(old, { ...route('credits/:id', name), configure }, request)).toEqual(expected);
  });

  it.each([
    ['runs again in a renamed method', undefined, RUN_AGAIN],
    ['is replayed in a renamed method with the old name', 'Payments.pay', REPLAYED],
  ])('%s', async (_, name, expected) => {
    const renamed = service(Idempotent({ name }) as MethodDecorator, OldDto, 'book');
    expect(await retryAcross(service(Idempotent() as MethodDecorator, OldDto), renamed)).toEqual(expected);
  });

  describe.each([
    ['a business key', (options = {}) => Idempotent('payment:1', options) as MethodDecorator, REJECTED],
    ['an argument key', (options = {}) => Idempotent(options) as MethodDecorator, RUN_AGAIN],
  ])('with %s', (_, idempotent, mismatch) => {
    const selected = { fingerprint: ({ cents }: Order) => ({ cents }) };

    it.each([
      ['does not match once the DTO has a default', {}, {}, DtoWithDefault, mismatch],
      ['does not match once a fingerprint is selected', {}, selected, OldDto, mismatch],
      ['is replayed if the new field stays undefined', {}, {}, DtoWithOptionalField, REPLAYED],
      [
        'is replayed if both versions select the same fingerprint',
        selected,
        selected,
        DtoWithDefault,
        REPLAYED,
      ],
    ])('%s', async (_, oldOptions, newOptions, Dto, expected) => {
      const [old, next] = [service(idempotent(oldOptions), OldDto), service(idempotent(newOptions), Dto)];
      expect(await retryAcross(old, next)).toEqual(expected);
    });
  });
});

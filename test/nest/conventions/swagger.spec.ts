import type { Server } from 'node:http';

import { Controller, Headers, HttpCode, Param, Post, Put, type INestApplication } from '@nestjs/common';
import {
  ApiConflictResponse,
  ApiHeader,
  ApiOkResponse,
  ApiProperty,
  ApiResponse,
  DocumentBuilder,
  SwaggerModule,
} from '@nestjs/swagger';
import { Test } from '@nestjs/testing';
import { AcceptFencingToken, Idempotent, Locked } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import request from 'supertest';

class Receipt {
  @ApiProperty() id!: string;
}

@Controller()
class Routes {
  @Post('pay') @Idempotent() async pay() {}
  @Idempotent({ header: 'X-Key', required: false }) @Put('optional') async optional() {}
  @Post('keyed/:id') @HttpCode(202) @Idempotent('payment:<id>') async keyed(@Param('id') id: string) {
    return id;
  }
  @Post('locked') @Locked('ledger', { waitMs: 0 }) async locked() {}
  @Post('skipping') @Locked('ledger', { onBusy: 'skip' }) async skipping() {}
  @Post('fenced') @AcceptFencingToken('ledger') async fenced() {}
  @Post('edited') @Locked('ledger') async edited() {}
  @Post('plain') async plain() {}
  @Post('inferred') @Idempotent() async inferred() {}
  @Post('reading') @Idempotent() async reading(@Headers('idempotency-key') key: string) {
    return key;
  }

  @Post('declared')
  @ApiHeader({ name: 'idempotency-key', description: 'mine' })
  @Idempotent()
  @ApiOkResponse({ type: Receipt })
  @ApiConflictResponse({ description: 'mine' })
  async declared() {}
}

@Controller('whole')
@Idempotent()
class WholeClass {
  @Post() async create() {}
}

@Controller('declaring')
@ApiHeader({ name: 'Idempotency-Key', description: 'mine' })
@ApiResponse({ status: 422, description: 'mine' })
class DeclaringClass {
  @Post() @Idempotent() async create() {}
}

abstract class Payments {
  @Post() @Idempotent() async create() {}
  @Put() @Idempotent() async replace() {}
}

@Controller('inheriting')
@ApiHeader({ name: 'Idempotency-Key', description: 'mine' })
@ApiResponse({ status: 400, description: 'mine' })
class InheritingClass extends Payments {
  override async replace() {}
}

@Controller('sibling')
class Sibling extends Payments {
  override async create() {}
}

let app: INestApplication;

async function boot() {
  const controllers = [Routes, WholeClass, DeclaringClass, Sibling, InheritingClass];
  const module = await Test.createTestingModule({
    imports: [LockTesting.module({ idempotency: { caller: 'anybody' } })],
    controllers,
  }).compile();
  return module.createNestApplication({ logger: false }).init();
}

function operation(path: string, builder = new DocumentBuilder()) {
  const item = SwaggerModule.createDocument(app, builder.build()).paths[path];
  const { parameters, responses } = JSON.parse(JSON.stringify(item?.post ?? item?.put));
  const headers = (parameters as { in: string; name: string; required?: boolean }[]).filter(
    (one) => one.in === 'header',
  );
  return { headers, responses };
}

beforeAll(async () => {
  await (await boot()).close(); // a second boot must add nothing
  app = await boot();
});
afterAll(() => app.close());

describe('the OpenAPI document', () => {
  it.each([
    ['/pay', [['Idempotency-Key', true]], '201 400 409 422 423 503'],
    ['/whole', [['Idempotency-Key', true]], '201 400 409 422 423 503'],
    ['/sibling', [['Idempotency-Key', true]], '200 400 409 422 423 503'],
    ['/reading', [['idempotency-key', true]], '201 400 409 422 423 503'],
    ['/optional', [['X-Key', false]], '200 400 409 422 423 503'],
    ['/keyed/{id}', [], '202 409 422 423 503'],
    ['/locked', [], '201 423 503'],
    ['/skipping', [], '201 503'],
    ['/fenced', [['Fencing-Token', true]], '201 400 409 428 503'],
    ['/plain', [], '201'],
  ])('lists the headers and responses of %s', (path, expected, statuses) => {
    const { headers, responses } = operation(path);
    expect(headers.map(({ name, required }) => [name, required])).toEqual(expected);
    expect(Object.keys(responses).join(' ')).toBe(statuses);
  });

  it('leaves the success response as it is without the decorator', () => {
    expect(operation('/pay').responses[201]).toEqual(operation('/plain').responses[201]);
  });

  it('keeps what the method or its class declares', () => {
    const [method, type] = [operation('/declared'), operation('/declaring')];
    const mine = { description: 'mine' };
    expect([method.headers, type.headers]).toMatchObject([[mine], [mine]]);
    expect([method.responses[409], type.responses[422]]).toEqual([mine, mine]);
    expect(Object.keys(method.responses).join(' ')).toBe('200 400 409 422 423 503');
  });

  it('keeps what a class declares that inherits the route', () => {
    const { headers, responses } = operation('/inheriting');
    expect([headers, responses[400]]).toMatchObject([[{ description: 'mine' }], { description: 'mine' }]);
    expect(Object.keys(responses).join(' ')).toBe('201 400 409 422 423 503');
  });

  describe('with global declarations', () => {
    // Before 12.1, Swagger keeps them for the whole process. Later versions hide them from us, so ours take precedence.
    const storages = ['SwaggerGlobalResponsesStorage', 'SwaggerGlobalParametersStorage'].flatMap(
      (name) => Reflect.get(globalThis, name) ?? [],
    );
    const isReadable = storages.length > 0;
    const description = isReadable
      ? 'mine'
      : expect.stringMatching(/^A new value|^The Idempotency-Key header/);
    afterEach(() => {
      for (const storage of storages) storage.clear();
    });

    it.each(['Idempotency-Key', 'idempotency-key'])(
      `has ${isReadable ? 'their' : 'our'} response, and one header %s`,
      (name) => {
        const builder = new DocumentBuilder()
          .addGlobalResponse({ status: 400, description: 'mine' })
          .addGlobalParameters({ name, in: 'header', description: 'mine' });
        const { headers, responses } = operation('/pay', builder);
        expect([headers, responses[400]]).toMatchObject([[{ description }], { description }]);
        expect(Object.keys(responses).join(' ')).toBe('201 400 409 422 423 503');
      },
    );
  });

  it('keeps a response that is added to the metadata after the boot', () => {
    Reflect.getMetadata('swagger/apiResponse', Routes.prototype.edited)[418] = { description: 'mine' };
    expect(Object.keys(operation('/edited').responses).join(' ')).toBe('201 418 423 503');
  });

  it('keeps the return type that the CLI plugin loads after the boot', async () => {
    const type = { type: [Receipt] };
    const controllers = [[Promise.resolve({ Routes }), { Routes: { inferred: type, plain: { ...type } } }]];
    await SwaggerModule.loadPluginMetadata(async () => ({ '@nestjs/swagger': { models: [], controllers } }));
    const inferred = operation('/inferred').responses[201];
    expect(inferred.content['application/json'].schema.type).toBe('array');
    expect(inferred).toEqual(operation('/plain').responses[201]);
  });

  it('describes the requests and responses that really work', async () => {
    const post = (path: string) => request(app.getHttpServer() as Server).post(path);
    await post('/pay')
      .set(Object.fromEntries(operation('/pay').headers.map(({ name }) => [name, 'a'])))
      .expect(201);
    await LockTesting.holdElsewhere('ledger');
    const busy = await post('/locked').expect(423);
    const { content, headers } = operation('/locked').responses[423];
    expect(Object.keys(busy.body)).toEqual(content[busy.type].schema.required);
    expect(Object.keys(headers).map((name) => busy.get(name))).toEqual([expect.stringMatching(/^\d+$/)]);
  });
});

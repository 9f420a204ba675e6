import { Body, Controller, Inject, Post, type Type } from '@nestjs/common';
import { DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import {
  AcceptFencingToken,
  type Attempt,
  CurrentAttempt,
  IdempotencyKey,
  Idempotent,
  Locked,
  SkipIdempotency,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { Calls } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN, runsOf } from './applications.js';

const DECORATORS = { skip: SkipIdempotency, idempotent: () => Idempotent({ required: false }) };
type Decorators = readonly (keyof typeof DECORATORS)[];
const CHOICES: Decorators[] = [[], ['skip'], ['idempotent'], ['skip', 'idempotent'], ['idempotent', 'skip']];
const PROGRAMS = CHOICES.flatMap((method) =>
  CHOICES.flatMap((base) => CHOICES.map((heir) => ({ method, base, heir }))),
);

function controllersOf({ method, base, heir }: (typeof PROGRAMS)[number], index: number): Type[] {
  const made = (names: Decorators) =>
    names.map((name) => DECORATORS[name]() as ClassDecorator & MethodDecorator);
  const onMethod: MethodDecorator = (...target) => Reflect.decorate(made(method), ...target);
  @Controller(`base/${index}`)
  class Base {
    constructor(@Inject(Calls) private readonly calls: Calls) {}

    @Post()
    @onMethod
    @Locked('stock', { waitMs: 0 })
    async create(...args: unknown[]) {
      if (args.some((one) => one !== undefined)) throw new Error('got a hidden argument');
      return this.calls.run('created');
    }
  }
  Reflect.decorate(made(base), Base);
  @Controller(`heir/${index}`)
  class Heir extends Base {}
  Reflect.decorate(made(heir), Heir);
  return [Base, Heir];
}

/** The nearest decorator decides. On a method `@Idempotent` wins a tie, and on a class the exemption does. */
function isProtected(method: Decorators, classes: Decorators[], byOption: boolean): boolean {
  if (method.length > 0) return method.includes('idempotent');
  const nearest = classes.find((one) => one.length > 0);
  return nearest ? !nearest.includes('skip') : byOption;
}

describe('@SkipIdempotency()', () => {
  const apps = new Applications('Express');

  it.each([false, true])(
    'follows the nearest decorator in each combination, with idempotentRoutes: %s',
    async (idempotentRoutes) => {
      const app = await apps.start(PROGRAMS.flatMap(controllersOf), { options: { idempotentRoutes } });
      const { paths } = SwaggerModule.createDocument(app.nest, new DocumentBuilder().build());
      for (const [index, program] of PROGRAMS.entries()) {
        const { method, base, heir } = program;
        for (const [path, classes] of Object.entries({
          [`/base/${index}`]: [base],
          [`/heir/${index}`]: [heir, base],
        })) {
          const expected = isProtected(method, classes, idempotentRoutes);
          const found = { runs: await runsOf(app, path), headers: paths[path]?.post?.parameters?.length };
          expect({ program, path, ...found }).toEqual({
            program,
            path,
            runs: expected ? 1 : 2,
            headers: Number(expected),
          });
        }
      }
    },
    120_000,
  );

  it('keeps the lock of an exempt route', async () => {
    const app = await apps.start([
      ...controllersOf({ method: [], base: ['idempotent'], heir: ['skip'] }, 0),
      ...controllersOf({ method: [], base: ['skip', 'idempotent'], heir: [] }, 1),
    ]);
    await LockTesting.holdElsewhere('stock');
    for (const path of ['/heir/0', '/base/1']) expect((await app.send(path, OF_ANN)).status).toBe(423);
  });

  it.each([
    { place: 'method', idempotentRoutes: false },
    { place: 'method', idempotentRoutes: true },
    { place: 'class', idempotentRoutes: false },
    { place: 'class', idempotentRoutes: true },
  ])('exempts an override that calls super, and no other subclass: %j', async ({ place, ...options }) => {
    const SkipOn = (here: string) =>
      (here === place ? SkipIdempotency() : () => undefined) as ClassDecorator & MethodDecorator;
    @Idempotent()
    class Base {
      constructor(@Inject(Calls) private readonly calls: Calls) {}

      @Post()
      async create(@Body() body: unknown) {
        return this.calls.run(body);
      }
    }
    @Controller('declaring')
    @SkipOn('class')
    class Declaring extends Base {
      @Post()
      @SkipOn('method')
      override async create(@Body() body: unknown) {
        return super.create(body);
      }
    }
    @Controller('forwarding')
    @SkipOn('class')
    class Forwarding extends Base {
      @Post()
      @SkipOn('method')
      override async create(...args: [unknown]) {
        return super.create(...args);
      }
    }
    @Controller('inheriting')
    class Inheriting extends Declaring {}
    @Controller('other')
    class Other extends Base {}
    const app = await apps.start([Declaring, Forwarding, Inheriting, Other], { options });
    for (const path of ['/forwarding', '/declaring', '/inheriting']) {
      expect([path, await runsOf(app, path), await runsOf(app, path, {})]).toEqual([path, 2, 2]);
      expect((await app.send(path, { body: { id: 1 } })).text).toBe('{"id":1}');
    }
    expect(await runsOf(app, '/other')).toBe(1);
  });

  it('gives each request to an inherited route a new @IdempotencyKey()', async () => {
    @Idempotent()
    class Base {
      @Post()
      async create(@IdempotencyKey() key?: string) {
        return key;
      }
    }
    @Controller()
    @SkipIdempotency()
    class Heir extends Base {}
    const [first, second] = await (await apps.start([Heir])).twice('/', OF_ANN);
    expect([first.status, second.status]).toEqual([201, 201]);
    expect(first.text).not.toBe(second.text);
  });

  it.each([
    { isBaseFirst: false, takesToken: false },
    { isBaseFirst: true, takesToken: false },
    { isBaseFirst: false, takesToken: true },
    { isBaseFirst: true, takesToken: true },
  ])(
    'lets a subclass make the route idempotent again, with all its parameters: %j',
    async ({ isBaseFirst, takesToken }) => {
      const keys: unknown[] = [];
      const token = (takesToken ? AcceptFencingToken('item') : () => undefined) as MethodDecorator;
      @Controller('base')
      @Idempotent()
      class Base {
        @Post()
        @token
        async create(
          @Body() body: unknown,
          @IdempotencyKey() key?: string,
          @CurrentAttempt() attempt?: Attempt,
        ) {
          if (keys.push(key) === 1) throw new Error('The first run fails.');
          return { body, hasAttempt: attempt !== undefined };
        }
      }
      @Controller('exempt')
      @SkipIdempotency()
      class Exempt extends Base {}
      @Controller('again')
      @Idempotent()
      class Again extends Exempt {}
      @Controller('override')
      class Override extends Exempt {
        @Post()
        @Idempotent()
        override async create(...args: [unknown]) {
          return super.create(...args);
        }
      }
      @Controller('exempt-again')
      @SkipIdempotency()
      class ExemptAgain extends Again {}
      const controllers = [Base, Exempt, Again, Override, ExemptAgain];
      const app = await apps.start(isBaseFirst ? controllers : controllers.reverse());
      const sent = { key: 'k', body: { id: 1 }, headers: { ...OF_ANN.headers, 'Fencing-Token': '7' } };
      const response = { text: '{"body":{"id":1},"hasAttempt":true}' };
      for (const path of ['/base', '/exempt', '/again', '/override', '/exempt-again']) {
        keys.length = 0;
        await app.send(path, sent);
        expect([path, ...(await app.twice(path, sent))]).toMatchObject([path, response, response]);
        const [runs, distinctKeys] = path.includes('exempt') ? [3, 3] : [2, 1];
        expect([path, keys, new Set(keys).size]).toEqual([
          path,
          Array(runs).fill(expect.any(String)),
          distinctKeys,
        ]);
      }
    },
  );

  it('keeps the @Idempotent on an overridden method, whose error names the fix', async () => {
    class Base {
      constructor(@Inject(Calls) private readonly calls: Calls) {}

      @Post()
      @Idempotent()
      async create(@Body() body: unknown) {
        return this.calls.run(body);
      }
    }
    @Controller('declaring')
    class Declaring extends Base {
      @Post()
      @SkipIdempotency()
      override async create(@Body() body: unknown) {
        return super.create(body).catch(String);
      }
    }
    @Controller('forwarding')
    class Forwarding extends Base {
      @Post()
      @SkipIdempotency()
      override async create(...args: [unknown]) {
        return super.create(...args);
      }
    }
    const app = await apps.start([Declaring, Forwarding]);
    expect((await app.send('/declaring', OF_ANN)).text).toContain('declare only (...args)');
    expect(await runsOf(app, '/forwarding')).toBe(1);
  });

  it('rejects an argument, which could be meant to turn it off', () => {
    expect(() => Reflect.apply(SkipIdempotency, undefined, [false])).toThrow('takes no argument');
  });
});

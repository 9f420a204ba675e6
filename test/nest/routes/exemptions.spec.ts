import { Controller, Inject, Post, type Type } from '@nestjs/common';
import { DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import { Idempotent, Locked, SkipIdempotency } from 'nestjs-distributed-lock';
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

  it('rejects an argument, which could be meant to turn it off', () => {
    expect(() => Reflect.apply(SkipIdempotency, undefined, [false])).toThrow('takes no argument');
  });
});

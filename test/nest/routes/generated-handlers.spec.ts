import { Controller, createParamDecorator, Inject, Post, Query } from '@nestjs/common';
import { AcceptFencingToken, Idempotent } from 'nestjs-distributed-lock';

import { Calls } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN } from './applications.js';

const CurrentUser = createParamDecorator((_, context) => context.switchToHttp().getRequest().user.id);

/** Applies the decorators in the order of `steps`. */
function generate(path: string, steps: readonly (readonly ParameterDecorator[] | MethodDecorator)[]) {
  @Controller(path)
  class Items {
    constructor(@Inject(Calls) private readonly calls: Calls) {}

    @Post()
    async create(...args: unknown[]) {
      return this.calls.run(args.filter((one) => one !== undefined).map(String));
    }
  }
  for (const step of steps) {
    const descriptor = Object.getOwnPropertyDescriptor(Items.prototype, 'create')!;
    if (typeof step === 'function') step(Items.prototype, 'create', descriptor);
    else step.forEach((decorate, index) => decorate(Items.prototype, 'create', index));
    Object.defineProperty(Items.prototype, 'create', descriptor);
  }
  return Items;
}

describe('a handler that declares only (...args)', () => {
  const apps = new Applications('Express');

  it.each([0, 1, 2, 3, 4, 5])(
    'gets its %i arguments and runs once, also in a second application',
    async (count) => {
      const names = [...'abcde'].slice(0, count);
      const parameters = names.map((name) => Query(name));
      const idempotent = Idempotent() as MethodDecorator;
      const accepting = AcceptFencingToken('item', { required: false }) as MethodDecorator;
      const orders = [
        [parameters],
        [parameters, idempotent],
        [idempotent, parameters],
        [parameters, accepting],
        [parameters, accepting, idempotent],
        [parameters, idempotent, accepting],
      ];
      const controllers = orders.map((steps, index) => generate(`${index}`, steps));
      for (const app of [await apps.start(controllers), await apps.start(controllers)]) {
        const response = { text: JSON.stringify(names) };
        for (const index of orders.keys())
          expect(await app.twice(`/${index}?a=a&b=b&c=c&d=d&e=e`, OF_ANN)).toMatchObject([
            response,
            response,
          ]);
        expect(app.calls.count).toBe(orders.length);
      }
    },
  );

  it("does not replay one user's response to another under a business key", async () => {
    const app = await apps.start([
      generate('items', [
        [Query('id'), CurrentUser()],
        Idempotent((id: string) => `item:${id}`) as MethodDecorator,
      ]),
    ]);
    expect((await app.send('/items?id=1', OF_ANN)).text).toBe('["1","ann"]');
    expect((await app.send('/items?id=1', { headers: { 'x-user': 'bob' } })).status).toBe(422);
  });
});

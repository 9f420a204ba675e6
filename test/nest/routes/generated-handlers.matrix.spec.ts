import { Controller, createParamDecorator, Inject, Post, Query, Req } from '@nestjs/common';
import { AcceptFencingToken, Idempotent } from 'nestjs-distributed-lock';

import { Calls } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN } from './applications.js';

const WITH_TOKEN = { ...OF_ANN, headers: { ...OF_ANN.headers, 'Fencing-Token': '7' } };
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
      const accepting = AcceptFencingToken('item') as MethodDecorator;
      const orders = [
        [parameters],
        [parameters, idempotent],
        [idempotent, parameters],
        [parameters, accepting],
        [parameters, accepting, idempotent],
        [parameters, idempotent, accepting],
        [accepting, parameters],
        [accepting, parameters, idempotent],
        [accepting, idempotent, parameters],
        [idempotent, accepting, parameters],
        [idempotent, parameters, accepting],
      ];
      const controllers = orders.map((steps, index) => generate(`${index}`, steps));
      for (const app of [await apps.start(controllers), await apps.start(controllers)]) {
        const response = { text: JSON.stringify(names) };
        for (const index of orders.keys())
          expect(await app.twice(`/${index}?a=a&b=b&c=c&d=d&e=e`, WITH_TOKEN)).toMatchObject([
            response,
            response,
          ]);
        expect(app.calls.count).toBe(orders.length);
      }
    },
  );

  it('still requires its token, also in a subclass that adds parameters', async () => {
    const Items = generate('items', [
      AcceptFencingToken('item') as MethodDecorator,
      [Query('a'), Query('b')],
    ]);
    @Controller('heir')
    class Heir extends Items {}
    Query('c')(Heir.prototype, 'create', 2);
    const app = await apps.start([Heir, Items]);
    for (const [path, text] of Object.entries({ '/items': '["a","b"]', '/heir': '["a","b","c"]' })) {
      expect((await app.send(path)).status).toBe(428);
      expect((await app.send(`${path}?a=a&b=b&c=c`, WITH_TOKEN)).text).toBe(text);
    }
  });

  describe.each(['before', 'after'])('with a business key that is applied %s its parameters', (order) => {
    function itemsAt(path: string, ...more: ParameterDecorator[]) {
      const steps = [Idempotent((id: string) => `item:${id}`) as MethodDecorator, [Query('id'), ...more]];
      return generate(path, order === 'before' ? steps : steps.reverse());
    }

    it.each([
      ['a custom decorator', CurrentUser(), 'ann'],
      ['@Req()', Req(), '[object Object]'],
    ])("does not replay one user's response to another, with %s", async (_, parameter, value) => {
      const app = await apps.start([itemsAt('items', parameter)]);
      const response = { text: JSON.stringify(['1', value]) };
      expect(await app.twice('/items?id=1', OF_ANN)).toMatchObject([response, response]);
      expect((await app.send('/items?id=1', { headers: { 'x-user': 'bob' } })).status).toBe(422);
      expect(app.calls.count).toBe(1);
    });

    it('replays a record whose fingerprint has no user', async () => {
      const app = await apps.start([itemsAt('without-user'), itemsAt('items', CurrentUser())]);
      await app.send('/without-user?id=1', OF_ANN);
      expect((await app.send('/items?id=1', OF_ANN)).text).toBe('["1"]');
    });
  });
});

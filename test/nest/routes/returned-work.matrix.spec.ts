// contract-libraries.full.spec.ts has the real ts-rest and oRPC.
import { Controller, Inject, Post } from '@nestjs/common';
import { Locked } from 'nestjs-distributed-lock';

import { Applications, OF_ANN } from './applications.js';

const work = () => 'done';

describe('HANDLER_RETURNS_WORK', () => {
  const apps = new Applications('Express');

  it('names each locked or idempotent route that returns its work, once', async () => {
    @Controller()
    class Contract {
      @Post('idempotent')
      idempotent() {
        return { deposit: work, withdraw: work };
      }

      @Post('both')
      @Locked('account')
      async both() {
        return work;
      }

      @Post('unprotected')
      unprotected() {
        return work;
      }
    }
    const app = await apps.start([Contract]);
    for (const key of ['a', 'b'])
      for (const path of ['/idempotent', '/both']) await app.send(path, { ...OF_ANN, key });
    await app.send('/unprotected');
    expect(apps.warned('HANDLER_RETURNS_WORK')).toEqual(['Contract.idempotent', 'Contract.both']);
  });

  it.each([[{}], [[]], [null], [{ id: 1, work }], [{ toJSON: work }], [{ '~orpc': {} }]])(
    'ignores the response %p, a service that returns a function, and a route that is named like a generated one',
    async (response) => {
      class Prices {
        @Locked('prices')
        async calculator() {
          return work;
        }
      }
      @Controller()
      class Orders {
        @Inject(Prices) prices!: Prices;

        @Locked('order')
        async pay() {
          await this.prices.calculator();
        }

        @Post()
        async pay_now() {
          await this.pay();
          return response;
        }
      }
      const app = await apps.start([Orders], { providers: [Prices] });
      expect([(await app.send('/', OF_ANN)).status, apps.warned('HANDLER_RETURNS_WORK')]).toEqual([201, []]);
    },
  );
});

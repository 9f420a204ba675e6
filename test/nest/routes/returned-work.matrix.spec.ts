// contract-libraries.full.spec.ts has the real ts-rest and oRPC.
import { Controller, Inject, Post } from '@nestjs/common';
import { Locked } from 'nestjs-distributed-lock';

import { Applications, OF_ANN } from './applications.js';

const work = () => 'done';

describe('a route that returns its work', () => {
  const apps = new Applications('Express');

  it('fails in each call if it is locked or idempotent, and a retry does not run it again', async () => {
    const runs = jest.fn();
    @Controller()
    class Contract {
      @Post('idempotent')
      idempotent() {
        runs();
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
    const statuses = [];
    for (const key of ['a', 'a', 'b', undefined])
      for (const path of ['/idempotent', '/both'])
        statuses.push((await app.send(path, { ...OF_ANN, key })).status);
    statuses.push((await app.send('/unprotected')).status);

    expect([statuses, runs.mock.calls.length]).toEqual([[500, 500, 500, 500, 500, 500, 201, 500, 201], 3]);
  });

  it.each([[{}], [[]], [null], [{ id: 1, work }], [{ toJSON: work }], [{ '~orpc': {} }]])(
    'is not suspected of the response %p, a service that returns a function, and a route that is named like a generated one',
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
      expect((await app.send('/', OF_ANN)).status).toBe(201);
    },
  );
});

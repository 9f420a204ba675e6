// Equal arguments from another request, user or tenant get no replay. senders.matrix.spec.ts has GraphQL and the other stores.
import { Controller, type ExecutionContext, Inject, Logger, Param, Post, UseGuards } from '@nestjs/common';
import { ClientProxyFactory, MessagePattern, Transport } from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Idempotent, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { lastValueFrom } from 'rxjs';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { Opened } from '../../support/opened.js';
import { freePort } from '../../support/servers/free-port.js';
import { Billing, BillingApp, EXPRESS, FASTIFY } from './billing-app.js';
import { describeOnEachAdapter } from './http-adapters.js';
import { ANN, describeEqualAmounts, describeSenders, LOGINS } from './sender-rules.js';

afterEach(() => jest.restoreAllMocks());

// A warning is logged once for each method, so this block comes first.
describe('an application with one store', () => {
  const opened = new Opened();

  async function start(idempotency = {}) {
    const store = memoryIdempotencyStore();
    const app = await BillingApp.start(EXPRESS, { store, ...idempotency });
    opened.atEnd(() => app.close());
    return { app, store };
  }

  it('logs the key to write at the first refusal of an equal amount', async () => {
    const { app } = await start();
    const warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation();
    await app.send((billing) => billing.topUp('w', 50), ANN, ANN, ANN);
    expect(warningsIn(warned, 'RESULT_OF_OTHER_CALL')).toEqual([
      expect.stringMatching(
        /Billing\.topUp.*@Idempotent\('payment:<paymentId>'\).*only a key makes it run once for all/,
      ),
    ]);
  });

  it('has a record for each user of a session, with the advised caller function', async () => {
    const { app } = await start({
      caller: ({ session }: { session?: { userId: string } }) => session?.userId,
    });
    const [ann, bob] = ['ann', 'bob'].map(LOGINS[0]![1]);
    expect((await app.send((billing) => billing.pay('i'), ann!, bob!, ann!, bob!)).results).toEqual([
      1, 2, 1, 2,
    ]);
  });

  it('sends only one claim and one result for an uncontended call, whoever its sender is', async () => {
    const { app, store } = await start();
    const commands = (['claim', 'read', 'renew', 'settle', 'forget'] as const).map((name) =>
      jest.spyOn(store, name),
    );
    const counts = () => commands.map(({ mock }) => mock.calls.length);
    for (const [name, as] of LOGINS) {
      jest.clearAllMocks();
      await app.send((billing) => billing.topUp(name, 50), as('ann'));
      expect([name, counts()]).toEqual([name, [1, 0, 0, 1, 0]]);
    }
  });

  it('stores no user, tenant or credential in plain text', async () => {
    const { app, store } = await start();
    const settle = jest.spyOn(store, 'settle');
    for (const [name, as] of LOGINS) {
      const { headers, ...sent } = as('secret');
      await app.send((billing) => billing.pay(name), {
        ...sent,
        headers: { ...headers, 'x-tenant': 'secret' },
      });
    }
    const bodies = settle.mock.calls.map(([, , ending]) => ('result' in ending ? ending.result.body : ''));
    expect(bodies).toEqual(LOGINS.map(() => expect.stringContaining('"sender"')));
    expect(bodies.join()).not.toMatch(/secret(?!s":)/);
  });
});

describe.each([
  ['Express', EXPRESS],
  ['Fastify', FASTIFY],
])('on %s', (_, protocol) => {
  let app: BillingApp;
  beforeAll(async () => (app = await BillingApp.start(protocol, { store: memoryIdempotencyStore() })));
  afterAll(() => app.close());

  describe('a bare @Idempotent()', () => describeEqualAmounts(() => app));
  describe('a service', () => describeSenders(() => app));
});

describe('a message with an amount', () => {
  const opened = new Opened();
  const logIn = (context: ExecutionContext) =>
    Object.assign(context.getArgByIndex(1), { user: { id: 'ann' } });

  @Controller()
  @UseGuards({ canActivate: (context) => Boolean(logIn(context)) })
  class TopUps {
    @Inject(Billing) billing!: Billing;

    @MessagePattern('top-up')
    topUp() {
      return this.billing.topUp('w', 50);
    }
  }

  it('is replayed when it is delivered again, although it has a user', async () => {
    const module = await Test.createTestingModule({
      imports: [DistributedLockModule.forRoot({ store: 'memory:', namespace: 'billing' })],
      controllers: [TopUps],
      providers: [Billing],
    }).compile();
    const tcp = { transport: Transport.TCP, options: { host: '127.0.0.1', port: await freePort() } } as const;
    const app = module.createNestMicroservice({ ...tcp, logger: false });
    await app.listen();
    opened.atEnd(() => app.close());
    const client = ClientProxyFactory.create(tcp);
    opened.atEnd(async () => client.close());
    const deliver = () => lastValueFrom(client.send('top-up', {}));
    expect([await deliver(), await deliver()]).toEqual([1, 1]);
  });
});

@Controller('orders/:id')
class Orders {
  @Post('pay')
  @Idempotent({ fingerprint: () => 'card' })
  async pay(@Param('id') id: string) {
    return id;
  }

  @Post('uncompared')
  @Idempotent({ fingerprint: false })
  async uncompared(@Param('id') id: string) {
    return id;
  }
}

describeOnEachAdapter("a route with a client's key", { controllers: [Orders] }, (app) => {
  const send = async (path: string) => {
    const { status, text } = await app().send(`/orders/${path}`, { key: 'k' });
    return status === 201 ? text : status;
  };

  it('compares its parameters, although a function replaces its fingerprint', async () => {
    expect([await send('1/pay'), await send('2/pay'), await send('1/pay?try=2')]).toEqual(['1', 422, '1']);
  });

  it('compares nothing with the advised fingerprint: false', async () => {
    expect([await send('1/uncompared'), await send('2/uncompared')]).toEqual(['1', '1']);
  });
});

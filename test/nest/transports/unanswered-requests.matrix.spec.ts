// A route or a mutation whose provider does not answer stops, so that its client's retry charges nothing.

import { ApolloDriver } from '@nestjs/apollo';
import { Controller, Post, type INestApplication } from '@nestjs/common';
import { GraphQLModule, Mutation, Query, Resolver } from '@nestjs/graphql';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import { Test } from '@nestjs/testing';
import { IdempotencyService, Idempotent } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import Stripe from 'stripe';

import { PaymentProvider } from '../../support/payment-provider.js';

let provider: PaymentProvider;
let app: INestApplication;
beforeAll(async () => (provider = await PaymentProvider.start()));
afterAll(() => provider.stop());
afterEach(async () => {
  await LockTesting.reset();
  await app.close();
});

async function charge() {
  const address = { host: '127.0.0.1', port: provider.port, protocol: 'http' } as const;
  const stripe = new Stripe('sk_test_local', { ...address, maxNetworkRetries: 0, telemetry: false });
  return (await stripe.paymentIntents.create({ amount: 100, currency: 'eur' })).id;
}

@Controller()
class Routes {
  @Post('pay')
  @Idempotent()
  async pay() {
    return charge();
  }
}

@Resolver()
class Mutations {
  @Query(() => Boolean)
  healthy() {
    return true;
  }

  @Mutation(() => String)
  @Idempotent()
  async pay() {
    return charge();
  }
}

describe.each(['Express', 'Fastify', 'GraphQL'])('A payment through %s', (transport) => {
  const isGraphQl = transport === 'GraphQL';

  beforeEach(async () => {
    const locks = LockTesting.module({ idempotency: { caller: () => 'anna' } });
    const graphQl = () => GraphQLModule.forRoot({ driver: ApolloDriver, autoSchemaFile: true });
    const module = await Test.createTestingModule(
      isGraphQl
        ? { imports: [locks, graphQl()], providers: [Mutations] }
        : { imports: [locks], controllers: [Routes] },
    ).compile();
    app =
      transport === 'Fastify'
        ? module.createNestApplication(new FastifyAdapter(), { logger: false })
        : module.createNestApplication({ logger: false });
    await app.listen(0, '127.0.0.1');
  });

  async function pay() {
    const response = await fetch(`${await app.getUrl()}/${isGraphQl ? 'graphql' : 'pay'}`, {
      method: 'POST',
      headers: { 'content-type': 'application/json', 'idempotency-key': 'order-1' },
      body: JSON.stringify(isGraphQl ? { query: 'mutation { pay }' } : {}),
    });
    return response.text();
  }

  it('is not charged again after a gateway has timed out', async () => {
    provider.plan(504);
    await pay();
    expect(await pay()).toContain('IDEMPOTENCY_OUTCOME_UNKNOWN');
    expect(provider.requests).toEqual(['POST /v1/payment_intents']);
    expect(await app.get(IdempotencyService).unfinished()).toMatchObject([
      { lastError: expect.stringContaining(`POST ${provider.origin} got no answer`) },
    ]);
  });

  it('runs again after the provider has answered that it is unavailable', async () => {
    provider.plan(503);
    await pay();
    expect(await pay()).toContain('ch_1');
  });
});

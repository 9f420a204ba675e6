// The rules of senders.spec.ts hold on GraphQL, on each store, and with encryption.
import { ApolloDriver } from '@nestjs/apollo';
import { Inject } from '@nestjs/common';
import { Args, Context, GraphQLModule, Mutation, Resolver } from '@nestjs/graphql';
import { aesGcmEncryption, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { describeOnEachStore, type RecordPlace } from '../../support/stores.js';
import { Billing, BillingApp, EXPRESS, REFUSED, type Protocol } from './billing-app.js';
import { ANN, describeEqualAmounts, describeSenders, LOGINS, TENANTS } from './sender-rules.js';

@Resolver()
class Mutations {
  @Inject(Billing) billing!: Billing;

  @Mutation('api')
  api(@Args('input') _input: object, @Context('req') request: object) {
    return this.billing.handle(request);
  }

  @Mutation('hooks')
  hooks(@Args('input') _input: object, @Context('req') request: object) {
    return this.billing.handle(request);
  }
}

const typeDefs = `
  scalar Json
  type Query { unused: Int }
  type Mutation { api(input: Json): Json, hooks(input: Json): Json }`;

const GRAPHQL: Protocol = {
  metadata: { imports: [GraphQLModule.forRoot({ driver: ApolloDriver, typeDefs })], providers: [Mutations] },
  requestOf: (handler, input) => [
    'graphql',
    { query: `mutation ($input: Json) { result: ${handler}(input: $input) }`, variables: { input } },
  ],
  read(text) {
    const { data, errors } = JSON.parse(text);
    return errors?.[0].extensions.code ?? data.result;
  },
};

describe('on GraphQL', () => {
  let app: BillingApp;
  beforeAll(async () => (app = await BillingApp.start(GRAPHQL, { store: memoryIdempotencyStore() })));
  afterAll(() => app.close());

  describe('a bare @Idempotent()', () => describeEqualAmounts(() => app));
  describe('a service', () => describeSenders(() => app));
});

describeOnEachStore('the origin of a result', (start) => {
  let records: RecordPlace;
  beforeAll(async () => (records = await start()));
  afterAll(() => records.stop());

  describe.each([
    ['in plain text', {}],
    ['encrypted', { encryption: aesGcmEncryption([Buffer.alloc(32, 1)]) }],
  ])('stored %s', (form, options) => {
    let app: BillingApp;
    beforeAll(async () => (app = await BillingApp.start(EXPRESS, { store: records.connect(), ...options })));
    afterAll(() => app.close());

    it('refuses a second equal amount, and replays a webhook', async () => {
      const topUps = await app.send((billing) => billing.topUp(form, 50), ANN, ANN);
      const webhooks = await app.send((billing) => billing.topUp(form, 60), {}, {});
      expect([topUps, webhooks]).toEqual([
        { results: [1, REFUSED], runs: 1 },
        { results: [1, 1], runs: 1 },
      ]);
    });

    it('tells senders apart', async () => {
      for (const [name, as] of [LOGINS[0]!, LOGINS.at(-1)!, TENANTS[0]!]) {
        const sent = await app.send((billing) => billing.pay(form + name), as('ann'), as('bob'), as('ann'));
        expect({ name, ...sent }).toEqual({ name, results: [1, REFUSED, 1], runs: 1 });
      }
    });
  });
});

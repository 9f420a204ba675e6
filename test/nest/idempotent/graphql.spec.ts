import { Body, Injectable, Req, SetMetadata } from '@nestjs/common';
import { ExternalContextCreator } from '@nestjs/core';
import { Test, type TestingModule } from '@nestjs/testing';
import { Idempotent } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

/* The metadata that `@nestjs/graphql` sets. ../transports/contract.matrix.spec.ts runs a real server. */
const DECORATORS = {
  Mutation: SetMetadata('graphql:resolver_type', 'Mutation'),
  Query: SetMetadata('graphql:resolver_type', 'Query'),
  Subscription: SetMetadata('graphql:resolver_type', 'Subscription'),
  ResolveField: SetMetadata('graphql:resolve_property', true),
  ResolveReference: SetMetadata('graphql:resolve_reference', true),
};
type Kind = keyof typeof DECORATORS;
const KINDS = Object.keys(DECORATORS) as Kind[];
const marked = (kind: Kind): MethodDecorator => DECORATORS[kind];

interface Input {
  readonly id: string;
}

async function boot(resolver: new () => object): Promise<TestingModule> {
  const imports = [LockTesting.module()];
  const module = await Test.createTestingModule({ imports, providers: [resolver] }).compile();
  return module.init();
}

/** Both orders of the two decorators. */
const PLACES = {
  above: (kind: Kind) => {
    @Injectable()
    class Payments {
      @marked(kind)
      @Idempotent()
      async pay(input: Input): Promise<string> {
        return Promise.resolve(input.id);
      }
    }
    return Payments;
  },
  below: (kind: Kind) => {
    @Injectable()
    class Payments {
      @Idempotent()
      @marked(kind)
      async pay(input: Input): Promise<string> {
        return Promise.resolve(input.id);
      }
    }
    return Payments;
  },
};

describe.each(['above', 'below'] as const)('a GraphQL resolver, with its own decorator %s', (place) => {
  it.each(['Subscription', 'ResolveField', 'ResolveReference'] as const)(
    'is rejected at boot without a key: %s',
    async (kind) => {
      await expect(boot(PLACES[place](kind))).rejects.toThrow(
        /@Idempotent on Payments\.pay: only a mutation or a query takes its key from a header\. Write a key/,
      );
    },
  );
});

describe('a GraphQL resolver with a business key', () => {
  it.each(KINDS)('is one effect for each key: %s', async (kind) => {
    let runs = 0;

    @Injectable()
    class Payments {
      @marked(kind)
      @Idempotent('payment:<input.id>')
      async pay(input: Input): Promise<object> {
        runs += 1;
        return Promise.resolve({ id: input.id, runs });
      }

      /** No resolver itself: its arguments are the key. */
      @Idempotent()
      async book(input: Input): Promise<string> {
        return Promise.resolve(input.id);
      }
    }
    const module = await boot(Payments);
    const payments = module.get(Payments);
    for (let turn = 0; turn < 2; turn += 1)
      await expect(payments.pay({ id: '1' })).resolves.toEqual({ id: '1', runs: 1 });
    await expect(payments.book({ id: '1' })).resolves.toBe('1');
    await module.close();
  });

  it("does not replay one user's result to another, if its parameters are decorated last", async () => {
    @Injectable()
    class Payments {
      @marked('Mutation')
      @Idempotent((id: string) => `payment:${id}`)
      async pay(...args: [id: string, context: { req: { user: object } }]): Promise<object> {
        return Promise.resolve(args[1].req.user);
      }
    }
    // These stand in for `@Args('id')` and `@Context()`.
    Body('id')(Payments.prototype, 'pay', 0);
    Req()(Payments.prototype, 'pay', 1);
    const parameters = {
      exchangeKeyForValue: (_kind: number, field: unknown, [, input, context]: [unknown, Input, object]) =>
        field ? input.id : context,
    };
    const module = await boot(Payments);
    const payments = module.get(Payments);
    const resolve = module
      .get(ExternalContextCreator)
      .create(
        payments,
        payments.pay as never,
        'pay',
        '__routeArguments__',
        parameters,
        undefined,
        undefined,
        undefined,
        'graphql',
      );
    const payAs = (id: string) =>
      resolve(undefined, { id: '1' }, { req: { headers: {}, user: { id } } }, undefined);
    await expect(payAs('ann')).resolves.toEqual({ id: 'ann' });
    await expect(payAs('ann')).resolves.toEqual({ id: 'ann' });
    await expect(payAs('bob')).rejects.toMatchObject({ extensions: { code: 'IDEMPOTENCY_KEY_REUSED' } });
    await module.close();
  });
});

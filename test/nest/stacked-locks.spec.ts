// Several `@Locked` on one method.
import { Body, Controller, Inject, Post } from '@nestjs/common';
import { Locked, LockEvents } from 'nestjs-distributed-lock';

import { Calls, describeOnEachAdapter, problemOf } from './idempotent/http-adapters.js';

interface Transfer {
  readonly from?: string;
  readonly to?: string;
  readonly bank?: string;
}

describe('two locks of one shape', () => {
  function stack(outer: string | string[], inner: string | string[], options = {}) {
    const [Outer, Inner] = [
      Locked(outer as never),
      Locked(inner as never, options),
    ] as unknown as MethodDecorator[];
    class Accounts {
      async transfer(_from: string, _to: string, _bank: string) {}
    }
    const descriptor = Object.getOwnPropertyDescriptor(Accounts.prototype, 'transfer')!;
    return Reflect.decorate([Outer!, Inner!], Accounts.prototype, 'transfer', descriptor);
  }

  it.each([
    ['account:<0>', 'account:<1>', "['account:<0>', 'account:<1>']"],
    ['bank:<2>:account:<0>', 'bank:<2>:account:<1>', "['bank:<2>:account:<0>', 'bank:<2>:account:<1>']"],
  ])('are refused when the class loads: %s and %s', (outer, inner, list) => {
    expect(() => stack(outer, inner)).toThrow(
      expect.objectContaining({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining(`Write @Locked(${list})`),
      }),
    );
  });

  it('are refused if one is in a list', () => {
    expect(() => stack(['bank:<2>', 'account:<0>'], 'account:<1>')).toThrow('two @Locked of one kind');
  });

  it('are accepted in two stores', () => {
    expect(stack('account:<0>', 'account:<1>', { store: 'other' }).value).toBeInstanceOf(Function);
  });
});

@Controller()
class Transfers {
  @Inject(Calls) calls!: Calls;

  @Post('list')
  @Locked(['account:<transfer.from>', 'account:<transfer.to>'])
  async listed(@Body() transfer: Transfer) {
    await new Promise(setImmediate);
    return this.calls.run(transfer);
  }

  @Post('stack')
  @Locked('bank:<transfer.bank>')
  @Locked('vault:<transfer.to>')
  @Locked('account:<transfer.from>')
  async stacked(@Body() transfer: Transfer) {
    return this.calls.run(transfer);
  }
}

describeOnEachAdapter('locks of a transfer', { controllers: [Transfers] }, (app) => {
  function acquiredKeys(): string[] {
    const keys: string[] = [];
    app()
      .nest.get(LockEvents)
      .subscribe((event) => void (event.type === 'acquired' && keys.push(event.key)));
    return keys;
  }

  it('are taken in one order as the advised list, so opposite transfers all succeed', async () => {
    const bodies = Array.from({ length: 10 }, (_, i) =>
      i % 2 ? { from: 'a', to: 'b' } : { from: 'b', to: 'a' },
    );
    const keys = acquiredKeys();
    const responses = await Promise.all(bodies.map((body) => app().send('/list', { body })));
    expect(responses.map(({ status }) => status)).toEqual(bodies.map(() => 201));
    expect(keys).toEqual(bodies.flatMap(() => ['account:a', 'account:b']));
  });

  it('keep their written order in a stack of different shapes', async () => {
    const keys = acquiredKeys();
    await app().send('/stack', { body: { bank: '1', to: '2', from: '3' } });
    expect([keys, app().calls.count]).toEqual([['bank:1', 'vault:2', 'account:3'], 1]);
  });

  it.each(['bank', 'to', 'from'])(
    'are not taken if %s is missing, and the request gets 400',
    async (name) => {
      const keys = acquiredKeys();
      const response = await app().send('/stack', {
        body: { bank: '1', to: '2', from: '3', [name]: undefined },
      });
      expect(problemOf(response)).toMatchObject({ sent: 400, code: 'LOCK_KEY_INVALID' });
      expect([keys, app().calls.count]).toEqual([[], 0]);
    },
  );
});

import { IncomingMessage } from 'node:http';
import { Socket } from 'node:net';

import { Injectable, type Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';

import { LockService } from '../../locks/index.js';
import type { Lease } from '../../core/index.js';
import type { IdempotencyService } from '../../idempotency/index.js';
import { memoryIdempotencyStore, memoryStore } from '../../stores/memory/index.js';
import { Idempotent } from '../idempotent/idempotent.js';
import { Locked } from '../locked/locked.js';
import { DistributedLockModule } from '../../module/index.js';
import { provideIdempotency, serveStandalone } from './app-services.js';
import { CurrentLease, CurrentManager, IdempotencyKey } from './filled-parameters.js';

let locks: LockService;
let idempotency: IdempotencyService;

beforeEach(() => {
  locks = new LockService({ stores: { default: memoryStore() } });
  idempotency = provideIdempotency(locks, {}, { store: memoryIdempotencyStore() });
  serveStandalone(locks);
});

afterEach(async () => {
  serveStandalone(undefined);
  await Promise.all([locks.close(0), idempotency.close({ graceMs: 0 })]);
});

describe('@CurrentLease()', () => {
  class Billing {
    @Locked('invoice:<id>')
    async settle(id: string, @CurrentLease() lease?: Lease): Promise<string> {
      return Promise.resolve(`${id}: ${lease?.key}, ${lease?.state.kind}`);
    }
  }

  it.each<[string, unknown]>([
    ['nothing', undefined],
    ['a request of Nest', new IncomingMessage(new Socket())],
    ['the token string of BullMQ', '0b7fe9ac:4'],
    ['a plain object', { key: 'forged', token: 1, qualifiedKey: 'forged' }],
  ])('is the lease of this call when %s arrives there', async (_, given) => {
    await expect(new Billing().settle('1', given as Lease)).resolves.toBe('1: invoice:1, acquired');
  });

  it('does not tell idempotent calls apart', async () => {
    let runs = 0;
    class Payouts {
      @Idempotent()
      @Locked('invoice:<0>')
      async pay(_id: string, @CurrentLease() _lease?: Lease): Promise<number> {
        return Promise.resolve((runs += 1));
      }
    }
    await locks.withLock('invoice:1', (lease) => new Payouts().pay('1', lease));
    await expect(new Payouts().pay('1')).resolves.toBe(1);
  });

  it('is rejected on a constructor', () => {
    const declare = (): unknown => {
      class Wrong {
        constructor(@CurrentLease() readonly lease: Lease) {}
      }
      return Wrong;
    };
    expect(declare).toThrow(/cannot fill a parameter of a constructor/);
  });
});

/** A decorator of another package, which calls the method that it found with what `pass` makes of the arguments. */
function foreign(pass: (args: unknown[]) => unknown[]): MethodDecorator {
  return (_target, _name, descriptor) => {
    const original = descriptor.value as unknown as (...args: unknown[]) => unknown;
    (descriptor as PropertyDescriptor).value = function (...args: unknown[]): unknown {
      return original.apply(this, pass(args));
    };
  };
}

const handsOn = foreign((args) => args);
const dropsArguments = foreign((args) => args.slice(0, 1));

describe('@IdempotencyKey()', () => {
  class Payouts {
    readonly keys: (string | undefined)[] = [];
    failures = 0;

    async #charge(key: string | undefined): Promise<string> {
      this.keys.push(key);
      if (this.failures-- > 0) throw new Error('the provider is away');
      return Promise.resolve(`${key} charged`);
    }

    @Idempotent('payout:<0>')
    async alone(_id: string, @IdempotencyKey() key?: string): Promise<string> {
      return this.#charge(key);
    }

    @Idempotent('payout:<0>')
    @Locked('invoice:<0>')
    async aboveLock(_id: string, @IdempotencyKey() key?: string): Promise<string> {
      return this.#charge(key);
    }

    @Locked('invoice:<0>')
    @Idempotent('payout:<0>')
    async belowLock(_id: string, @IdempotencyKey() key?: string): Promise<string> {
      return this.#charge(key);
    }

    @Idempotent('payout:<0>')
    @handsOn
    @Locked('invoice:<0>')
    async farAboveLock(_id: string, @IdempotencyKey() key?: string): Promise<string> {
      return this.#charge(key);
    }

    @Locked('invoice:<0>')
    @handsOn
    @Idempotent('payout:<0>')
    async farBelowLock(_id: string, @IdempotencyKey() key?: string): Promise<string> {
      return this.#charge(key);
    }

    @Idempotent('payout:<0>')
    @dropsArguments
    @Locked('invoice:<0>')
    async cutOffAboveLock(_id: string, @IdempotencyKey() key?: string): Promise<string> {
      return this.#charge(key);
    }

    @Locked('invoice:<0>')
    @dropsArguments
    @Idempotent('payout:<0>')
    async cutOffBelowLock(_id: string, @IdempotencyKey() key?: string): Promise<string> {
      return this.#charge(key);
    }
  }

  let payouts: Payouts;
  beforeEach(() => (payouts = new Payouts()));

  it.each(['alone', 'aboveLock', 'belowLock', 'farAboveLock', 'farBelowLock'] as const)(
    'is the key of the call, the same in each attempt, whatever the caller passes: %s',
    async (method) => {
      payouts.failures = 1;
      await expect(payouts[method]('1')).rejects.toThrow('the provider is away');
      await expect(payouts[method]('1', 'forged')).resolves.toBe('payout:1 charged');
      await expect(payouts[method]('1', 'another one')).resolves.toBe('payout:1 charged');
      expect(payouts.keys).toEqual(['payout:1', 'payout:1']);
    },
  );

  it.each(['cutOffAboveLock', 'cutOffBelowLock'] as const)(
    'is never left out: where a foreign decorator drops arguments the method does not run, and its record stays free: %s',
    async (method) => {
      await expect(payouts[method]('1')).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringMatching(/does not forward all arguments.*original\.apply\(this, args\)/),
      });
      expect(payouts.keys).toEqual([]);
      await expect(idempotency.inspect('payout:1')).resolves.toBeNull();
      expect(locks.busy).toBe(false);
    },
  );
});

describe('at boot', () => {
  const bootErrorOf = async (provider: Type): Promise<unknown> => {
    const records = { store: memoryIdempotencyStore() };
    const imports = [DistributedLockModule.forRoot({ store: memoryStore(), idempotency: records })];
    const booting = Test.createTestingModule({ imports, providers: [provider] }).compile();
    const app = await booting.catch((error: unknown) => error);
    return app instanceof Error ? app.message : app;
  };

  it('rejects @IdempotencyKey() without @Idempotent', async () => {
    @Injectable()
    class Payouts {
      @Locked('invoice:<0>')
      async pay(_id: string, @IdempotencyKey() key?: string): Promise<string | undefined> {
        return Promise.resolve(key);
      }
    }
    await expect(bootErrorOf(Payouts)).resolves.toBe(
      'Payouts.pay has a @IdempotencyKey() parameter and no @Idempotent, so nothing would fill it. Add @Idempotent.',
    );
  });

  it('rejects @CurrentManager() without a transaction', async () => {
    @Injectable()
    class Payouts {
      @Idempotent('payout:<0>')
      async pay(_id: string, @CurrentManager() manager?: unknown): Promise<unknown> {
        return Promise.resolve(manager);
      }
    }
    await expect(bootErrorOf(Payouts)).resolves.toMatch(
      /^@Idempotent on Payouts\.pay: .*Write \{ transactional: true \}\.$/,
    );
  });
});

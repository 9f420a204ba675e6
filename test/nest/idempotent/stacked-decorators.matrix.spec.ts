// Stacks @Idempotent and @Locked with decorators of other libraries, around bodies that meet a busy inner lock.
import { setImmediate as nextIteration } from 'node:timers/promises';

import { Test } from '@nestjs/testing';
import * as fc from 'fast-check';
import { didNotRun, DistributedLockModule, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';

import { SEED } from '../../support/seed.js';

type Call = (...args: unknown[]) => Promise<unknown>;

/** Counts the calls that reach `@Idempotent`: those of the test, and those of a retry decorator above it. */
let pass: number;
/** The pass in which each effect happened. */
let effects: number[];

const charge = async () => void effects.push(pass);

const wrapping =
  (wrap: (original: Call) => Call): MethodDecorator =>
  (_owner, _name, descriptor: PropertyDescriptor) => {
    descriptor.value = wrap(descriptor.value as Call);
  };

const retry = (onRetry: () => void) =>
  wrapping(
    (original) =>
      async function (this: unknown, ...args) {
        try {
          return await original.apply(this, args);
        } catch {
          onRetry();
          return original.apply(this, args);
        }
      },
  );

const FOREIGN = {
  forwarding: wrapping(
    (original) =>
      function (this: unknown, ...args) {
        return original.apply(this, args);
      },
  ),
  tracing: wrapping(
    (original) =>
      async function (this: unknown, ...args) {
        const span = new Set(['open']);
        try {
          return await original.apply(this, args);
        } finally {
          span.clear();
        }
      },
  ),
  transaction: wrapping(
    (original) =>
      async function (this: unknown, ...args) {
        await nextIteration();
        const result = await original.apply(this, args);
        await nextIteration();
        return result;
      },
  ),
  bind: wrapping(
    (original) =>
      function (this: unknown, ...args) {
        return original.bind(this)(...args);
      },
  ),
  proxy: wrapping((original) => new Proxy(original, {})),
};

function billingClass() {
  return class Billing {
    @Locked('invoice:<id>', { waitMs: 0 })
    async book(id: string) {
      return id;
    }

    @Locked('card:<id>')
    async chargeLocked(id: string) {
      await charge();
      return id;
    }

    async before(id: string) {
      await charge();
      return this.book(id);
    }

    async unawaited(id: string) {
      void charge();
      return this.book(id);
    }

    async beside(id: string) {
      return Promise.all([charge(), this.book(id)]);
    }

    async after(id: string) {
      try {
        return await this.book(id);
      } finally {
        await charge();
      }
    }

    async afterSuccess(id: string) {
      await this.book(id);
      await charge();
    }

    async nestedBefore(id: string) {
      await this.chargeLocked(id);
      return this.book(id);
    }

    async nestedBeside(id: string) {
      return Promise.all([this.book(id), this.chargeLocked(id)]);
    }

    async nestedAfterRead(id: string) {
      await nextIteration();
      await this.book(id.trim());
      return this.chargeLocked(id);
    }
  };
}

const OWN_EFFECTS = ['before', 'unawaited', 'beside', 'after', 'afterSuccess'] as const;
const NESTED_EFFECTS = ['nestedBefore', 'nestedBeside', 'nestedAfterRead'] as const;
type Layer = keyof typeof FOREIGN | 'retry' | 'Locked' | 'Idempotent';

interface Program {
  readonly body: (typeof OWN_EFFECTS | typeof NESTED_EFFECTS)[number];
  readonly onlyDelegates?: boolean | undefined;
  /** From the top down. */
  readonly stack: readonly Layer[];
}

/** Calls once while the inner lock is busy, and twice afterwards. Returns the first error. */
async function run({ body, onlyDelegates, stack }: Program) {
  [pass, effects] = [0, []];
  const Billing = billingClass();
  const decorators = stack.map((layer, index) => {
    if (layer === 'Idempotent') return Idempotent('pay:<id>', { onCrash: 'reject', onlyDelegates });
    if (layer === 'Locked') return Locked('account:<id>');
    if (layer !== 'retry') return FOREIGN[layer];
    return retry(() => (pass += index < stack.indexOf('Idempotent') ? 1 : 0));
  });
  const descriptor = Object.getOwnPropertyDescriptor(Billing.prototype, body);
  const decorated = Reflect.decorate(decorators as MethodDecorator[], Billing.prototype, body, descriptor);
  Object.defineProperty(Billing.prototype, body, decorated);
  const app = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
    providers: [Billing],
  }).compile();
  app.useLogger(false);
  await app.init();
  const call = async () => {
    pass += 1;
    const settled = await app
      .get(Billing)
      [body]('7')
      .catch((error: unknown) => error);
    await nextIteration();
    return settled;
  };
  const lease = await app.get(LockService).acquire('invoice:7');
  const error = await call();
  await lease.release();
  await call();
  await call();
  await app.close();
  return error;
}

const stacks = fc
  .tuple(
    fc.array(fc.constantFrom(...(Object.keys(FOREIGN) as Layer[]), 'retry', 'retry'), { maxLength: 3 }),
    fc.subarray<Layer>(['Locked']),
  )
  .chain(([foreign, locked]) => {
    const layers: Layer[] = ['Idempotent', ...locked, ...foreign];
    return fc.shuffledSubarray(layers, { minLength: layers.length });
  });

const programs: fc.Arbitrary<Program> = fc.oneof(
  fc.record({ stack: stacks, body: fc.constantFrom(...OWN_EFFECTS) }),
  fc.record({
    stack: stacks,
    body: fc.constantFrom(...NESTED_EFFECTS),
    onlyDelegates: fc.constantFrom(true, false, undefined),
  }),
);

it("repeats no effect with onCrash: 'reject', in any stack of decorators", async () => {
  const holds = fc.asyncProperty(programs, async (program) => {
    const { stack } = program;
    expect(await run(program)).toHaveProperty('outcome');
    expect(new Set(effects).size).toBeLessThanOrEqual(1);
    // A retry decorator below @Idempotent is a loop inside the work.
    const loops = stack.lastIndexOf('retry') >= stack.indexOf('Idempotent');
    expect(effects.length).toBeLessThanOrEqual(loops ? Infinity : 1);
  });
  await fc.assert(holds, { seed: SEED, numRuns: Number(process.env['PROGRAMS'] ?? 300) });
});

it('leaves the key free in any stack, if a method that only delegates has started nothing', async () => {
  const holds = fc.asyncProperty(stacks, async (stack) => {
    const error = await run({ stack, body: 'nestedAfterRead', onlyDelegates: true });
    expect(effects).toHaveLength(1);
    // A locked body has always started.
    expect(didNotRun(error)).toBe(!stack.includes('Locked'));
  });
  await fc.assert(holds, { seed: SEED, numRuns: 60 });
});

it('lets a retry decorator below @Idempotent repeat the body', async () => {
  await run({ stack: ['Idempotent', 'retry', 'Locked'], body: 'before' });
  expect(effects).toEqual([1, 1]);
});

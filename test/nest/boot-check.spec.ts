import { Injectable, Logger, type Type } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';
import { CurrentLease, currentLease, Locked, LockContext, type Lease } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

/** A class decorator that replaces every method with its own wrapper, as another package might. */
function wrapAll(
  call: (method: (...args: unknown[]) => unknown, self: unknown, args: unknown[]) => unknown,
): ClassDecorator {
  return ({ prototype }) => {
    for (const name of Object.getOwnPropertyNames(prototype)) {
      const descriptor = Object.getOwnPropertyDescriptor(prototype, name) as PropertyDescriptor;
      if (name === 'constructor') continue;
      const method = descriptor.value as (...args: unknown[]) => unknown;
      const value = function (this: unknown, ...args: unknown[]): unknown {
        return call(method, this, args);
      };
      Object.defineProperty(prototype, name, { ...descriptor, value });
    }
  };
}

function boot(...providers: Type[]): Promise<TestingModule> {
  return Test.createTestingModule({ imports: [LockTesting.module()], providers }).compile();
}

describe('at boot', () => {
  let warned: jest.SpyInstance;

  beforeEach(() => {
    warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
  });

  afterEach(() => warned.mockRestore());

  it('does not report a tracing decorator that forwards the call', async () => {
    const Traced = (_owner: object, _name: string, descriptor: PropertyDescriptor) => {
      const method = descriptor.value as (...args: unknown[]) => unknown;
      descriptor.value = function (this: unknown, ...args: unknown[]) {
        return method.apply(this, args);
      };
    };
    @Injectable()
    class Reports {
      @Traced
      @Locked('x')
      async run(): Promise<void> {}
    }
    await (await boot(Reports)).close();
    expect(warned).not.toHaveBeenCalled();
  });

  it('a locked method in whose place another decorator has put its own function is reported, once', async () => {
    @Injectable()
    @wrapAll((method, self, args) => method.apply(self, args))
    class Wrapped {
      @Locked('x')
      async run(): Promise<string | undefined> {
        return Promise.resolve(currentLease()?.key);
      }
    }
    @Injectable()
    class Derived extends Wrapped {}
    const module = await boot(Wrapped, Derived);
    await module.init();
    expect(warned.mock.calls).toEqual([
      [
        expect.stringMatching(
          /^\[METHOD_REPLACED\] Wrapped\.run has @Locked, and another decorator has replaced the method.*keep the order/,
        ),
      ],
    ]);
    // This wrapper calls the original method, so the lock is still taken despite the warning.
    await expect(module.get(Wrapped).run()).resolves.toBe('x');
    await module.close();
  });

  it('methods that are as @Locked left them are not reported', async () => {
    @Injectable()
    class Fine {
      @Locked('x')
      @Locked('y')
      async run(): Promise<void> {}

      @Locked('z')
      static async runAll(): Promise<void> {}
    }
    const module = await boot(Fine);
    await module.init();
    expect(warned).not.toHaveBeenCalled();
    await module.close();
  });
});

describe('at boot, the source of locked methods', () => {
  it('is rejected where one calls another on the same key and passes no lease', async () => {
    @Injectable()
    class Billing {
      @Locked('invoice:<id>')
      async settle(id: string, @CurrentLease() lease?: Lease): Promise<string> {
        return `${await this.book(id)} under ${lease?.key}`;
      }

      @Locked('invoice:<id>')
      async book(id: string, @CurrentLease() _lease?: Lease): Promise<string> {
        return Promise.resolve(id);
      }
    }
    await expect(boot(Billing)).rejects.toThrow(
      /^Billing\.settle holds "invoice:<id>" and calls this\.book\(id\).*Pass the lease on: this\.book\(id, lease\)\.$/,
    );
  });

  it('is warned of where one hands a function to a queue that relies on the lock of its call', async () => {
    const warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
    @Injectable()
    class Billing {
      readonly queue = { add: (job: () => unknown): unknown => job() };
      constructor(private readonly lock: LockContext) {}

      @Locked('invoice:<0>')
      async settle(_id: string): Promise<unknown> {
        return Promise.resolve(this.queue.add(() => this.lock.token));
      }
    }
    const module = await boot(Billing);
    await module.init();
    await module.close();
    const warnings = warned.mock.calls;
    warned.mockRestore();
    expect(warnings).toEqual([
      [
        expect.stringMatching(
          /^\[QUEUE_LOSES_CONTEXT\] Billing\.settle hands a function to this\.queue\.add\(\).*reads this\.lock\.token/,
        ),
      ],
    ]);
  });
});

describe('at boot, @CurrentLease', () => {
  it('on a method without @Locked is rejected, and on one with it is not', async () => {
    @Injectable()
    class Empty {
      async run(@CurrentLease() lease?: Lease): Promise<Lease | undefined> {
        return Promise.resolve(lease);
      }
    }
    @Injectable()
    class Filled {
      @Locked('x')
      async run(@CurrentLease() lease?: Lease): Promise<string | undefined> {
        return Promise.resolve(lease?.key);
      }
    }
    await expect(boot(Empty)).rejects.toThrow(/Empty\.run has a @CurrentLease\(\) parameter and no @Locked/);
    const module = await boot(Filled);
    await expect(module.get(Filled).run()).resolves.toBe('x');
    await module.close();
  });
});

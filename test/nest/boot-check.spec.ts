import { Injectable, type Type } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';
import { CurrentLease, currentLease, Locked, type Lease } from 'nestjs-distributed-lock';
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

it("a locked method keeps its lock below another package's class decorator", async () => {
  @Injectable()
  @wrapAll((method, self, args) => method.apply(self, args))
  class Wrapped {
    @Locked('x')
    async run(): Promise<string | undefined> {
      return Promise.resolve(currentLease()?.key);
    }
  }
  const module = await boot(Wrapped);
  await module.init();
  await expect(module.get(Wrapped).run()).resolves.toBe('x');
  await module.close();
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

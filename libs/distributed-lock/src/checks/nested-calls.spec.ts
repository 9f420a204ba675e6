import { currentLease, lockKey, type Lease } from '../core/index.js';
import type { LockService } from '../locks/index.js';
import { Locked, CurrentLease } from '../nest/index.js';
import { rejectNestedCalls } from './nested-calls.js';

interface Invoice {
  id: string;
}

/** What all methods below call. It locks 'invoice:<id>' and can be passed a lease. */
class Books {
  readonly tasks: Promise<void>[] = [];

  @Locked('invoice:<id>')
  async book(id: string, @CurrentLease() _lease?: Lease): Promise<void> {
    await this.log(id);
  }

  async log(_text: unknown): Promise<void> {}
}

function rejectionOf(type: { readonly prototype: object }): string | undefined {
  try {
    rejectNestedCalls(type.prototype);
    return undefined;
  } catch (error) {
    expect(error).toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    return (error as Error).message;
  }
}

describe('a locked method that calls another one on the same key', () => {
  it('is rejected, and the error shows the corrected call', () => {
    class Billing extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, @CurrentLease() _lease?: Lease): Promise<void> {
        await this.book(id);
      }
    }
    expect(rejectionOf(Billing)).toBe(
      'Billing.settle holds "invoice:<id>" and calls this.book(id), which takes the same lock. It would wait for itself. ' +
        'Pass the lease on: this.book(id, _lease).',
    );
  });

  it('is rejected with the names of the missing parameters', () => {
    class Billing {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.cancel(id);
      }

      @Locked('invoice:<invoiceId>', { onBusy: 'skip' })
      async cancel(invoiceId: string, _reason?: string): Promise<string | undefined> {
        return Promise.resolve(invoiceId);
      }
    }
    expect(rejectionOf(Billing)).toMatch(
      /It would always find it busy\. Pass the lease on: this\.cancel\(id, undefined, lease\)\. Add the parameter "@CurrentLease\(\) lease\?: Lease" to Billing\.settle and Billing\.cancel\.$/,
    );
  });

  it('is rejected each time, also in the next application of the process', () => {
    class Billing extends Books {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        return this.book(id);
      }
    }
    expect(rejectionOf(Billing)).toBeDefined();
    expect(rejectionOf(Billing)).toBeDefined();
  });

  it('is rejected behind return, Promise.all, a condition and a variable', () => {
    class Returned extends Books {
      @Locked('invoice:<id>')
      settle(id: string): Promise<void> {
        return this.book(id).finally(() => undefined);
      }
    }
    class Together extends Books {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await Promise.all([this.log(id), this.book(id)]);
      }
    }
    class Perhaps extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, full: boolean): Promise<void> {
        if (full) await (id === '' ? this.log(id) : this.book(id));
      }
    }
    class Later extends Books {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        const booking = this.book(id);
        const logging = this.log(id);
        await Promise.all([booking, logging]);
      }
    }
    expect([Returned, Together, Perhaps, Later].map(rejectionOf)).not.toContain(undefined);
  });

  it('is rejected in functions that run within the call', () => {
    class Mapped extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, rows: readonly string[]): Promise<void> {
        await Promise.all(rows.map((row) => (row === '' ? this.log(row) : this.book(id))));
      }
    }
    class Each extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, rows: readonly string[]): Promise<void> {
        // eslint-disable-next-line @typescript-eslint/no-misused-promises -- the mistake that people make
        rows.forEach(async () => {
          await this.book(id);
        });
        return Promise.resolve();
      }
    }
    class Reduced extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, rows: readonly string[]): Promise<void> {
        await rows.reduce((before) => before.then(() => this.book(id)), Promise.resolve());
      }
    }
    class Chained extends Books {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.log(id).catch(async () => {
          await this.book(id);
        });
      }
    }
    expect([Mapped, Each, Reduced, Chained].map(rejectionOf)).not.toContain(undefined);
  });

  it('is rejected through super, and for what the parent calls on the same object', () => {
    class Override extends Books {
      @Locked('invoice:<id>')
      override async book(id: string, @CurrentLease() _lease?: Lease): Promise<void> {
        await super.book(id);
      }
    }
    class Parent extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, @CurrentLease() _lease?: Lease): Promise<void> {
        await this.book(id);
      }
    }
    class Child extends Parent {
      @Locked('invoice:<id>')
      override async settle(id: string, @CurrentLease() lease?: Lease): Promise<void> {
        await super.settle(id, lease);
      }
    }
    expect(rejectionOf(Override)).toMatch(
      /Override\.book .* calls super\.book\(id\).* super\.book\(id, _lease\)\.$/,
    );
    expect(rejectionOf(Child)).toMatch(/Parent\.settle .* calls this\.book\(id\)/);
  });

  it('is rejected in static methods', () => {
    class Nightly {
      @Locked('nightly')
      static async run(): Promise<void> {
        await this.clean();
      }

      @Locked('nightly')
      static async clean(): Promise<void> {
        return Promise.resolve();
      }
    }
    expect(() => rejectNestedCalls(Nightly)).toThrow(/Nightly\.run .* calls this\.clean\(\)/);
  });

  it('is recognized by positions, members, literals and lockKey()', () => {
    const InvoiceKey = lockKey('invoice:<id>');
    class Positions {
      @Locked('invoice:<0>')
      async settle(id: string): Promise<void> {
        await this.book(1, id);
      }

      @Locked('invoice:<1>')
      async book(_amount: number, _id: string): Promise<void> {}
    }
    class Members extends Books {
      @Locked('invoice:<invoice.id>')
      async settle(invoice: Invoice): Promise<void> {
        await this.book(invoice.id);
      }
    }
    class Whole {
      @Locked('invoice:<invoice.id>')
      async settle(invoice: Invoice): Promise<void> {
        await this.book(invoice);
      }

      @Locked('invoice:<0.id>')
      async book(_row: Invoice): Promise<void> {}
    }
    class Literals extends Books {
      @Locked('invoice:42')
      async settle(): Promise<void> {
        await this.book('42');
      }
    }
    class Shared extends Books {
      @Locked(InvoiceKey)
      async settle(id: string): Promise<void> {
        await this.book(id);
      }
    }
    expect([Positions, Members, Whole, Literals, Shared].map(rejectionOf)).not.toContain(undefined);
  });

  it('is rejected when undefined or null stands for the lease', () => {
    class Undefined extends Books {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.book(id, undefined);
      }
    }
    class Null extends Books {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.book(id, null as never);
      }
    }
    expect([Undefined, Null].map(rejectionOf)).not.toContain(undefined);
  });
});

describe('a call between locked methods is accepted', () => {
  it('with the lease, or anything that may be one', () => {
    class Billing extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, @CurrentLease() lease?: Lease): Promise<void> {
        await this.book(id, lease);
        await this.book(id, currentLease());
      }
    }
    class Spread {
      @Locked('nightly')
      async run(...more: [string, Lease]): Promise<void> {
        await this.clean(...more);
      }

      @Locked('nightly')
      async clean(_reason?: string, @CurrentLease() _lease?: Lease): Promise<void> {}
    }
    expect([Billing, Spread].map(rejectionOf)).toEqual([undefined, undefined]);
  });

  it('when an option of the called method finds the lease', () => {
    class Billing {
      @Locked('invoice:<command.id>')
      async settle(command: Invoice & { lease?: Lease }): Promise<void> {
        await this.book(command);
      }

      @Locked('invoice:<0.id>', { lease: (command: { lease?: Lease }) => command.lease })
      async book(_command: Invoice & { lease?: Lease }): Promise<void> {}
    }
    expect(rejectionOf(Billing)).toBeUndefined();
  });

  it('on another key: debit(a, b) may call credit(b)', () => {
    class Accounts extends Books {
      @Locked('account:<a>')
      async debit(a: string, b: string): Promise<void> {
        await this.credit(b);
        await this.audit(a);
      }

      @Locked('account:<id>')
      async credit(id: string): Promise<void> {
        await this.log(id);
      }

      @Locked('audit:<0>')
      async audit(_id: string): Promise<void> {}
    }
    expect(rejectionOf(Accounts)).toBeUndefined();
  });

  it('in another store or tenant', () => {
    class Billing {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.inStore(id);
        await this.forAll(id);
      }

      @Locked('invoice:<0>', { store: 'other' })
      async inStore(_id: string): Promise<void> {}

      @Locked('invoice:<0>', { tenant: null })
      async forAll(_id: string): Promise<void> {}
    }
    expect(rejectionOf(Billing)).toBeUndefined();
  });

  it('when the parameter gets another value, or its name another meaning', () => {
    class Assigned extends Books {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        id = `${id}/copy`;
        await this.book(id);
      }
    }
    class Destructured extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, next: Invoice): Promise<void> {
        ({ id } = next);
        await this.book(id);
      }
    }
    class Changed extends Books {
      @Locked('invoice:<invoice.id>')
      async settle(invoice: Invoice): Promise<void> {
        invoice.id = 'copy';
        await this.book(invoice.id);
      }
    }
    class InLoop extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, others: readonly string[]): Promise<void> {
        for (const id of others) await this.book(id);
        await this.log(id);
      }
    }
    class InCallback extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, others: readonly string[]): Promise<void> {
        await Promise.all(others.map((id) => this.book(id)));
        await this.log(id);
      }
    }
    expect([Assigned, Destructured, Changed, InLoop, InCallback].map(rejectionOf)).toEqual(
      Array(5).fill(undefined),
    );
  });

  it('when the key or the name of the method is computed', () => {
    class Argument extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, ids: Record<string, string>): Promise<void> {
        await this.book(`${id}`);
        await this.book(ids[id] as string);
      }
    }
    class Name extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, book: 'book' | 'log'): Promise<void> {
        await this[book](id);
      }
    }
    class KeyFunctions extends Books {
      @Locked((id: string) => `invoice:${id}`)
      async settle(id: string): Promise<void> {
        await this.book(id);
      }

      @Locked('invoice:<id>')
      async cancel(id: string): Promise<void> {
        await this.settle(id);
      }
    }
    expect([Argument, Name, KeyFunctions].map(rejectionOf)).toEqual([undefined, undefined, undefined]);
  });

  it('in functions that may run after the method', () => {
    class Billing extends Books {
      readonly queue = { add: async (_work: () => Promise<void>): Promise<void> => {} };

      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        setTimeout(() => void this.book(id), 1_000);
        // eslint-disable-next-line @typescript-eslint/no-misused-promises -- as people write it
        setTimeout(async () => {
          await this.book(id);
        }, 1_000);
        await this.queue.add(() => this.book(id));
        await this.queue.add(async () => {
          await this.book(id);
        });
      }
    }
    expect(rejectionOf(Billing)).toBeUndefined();
  });

  it('when the method does not await it, so that it gets the lock after the method', () => {
    class Billing extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, rows: readonly string[]): Promise<void> {
        void this.book(id);
        this.book(id).catch(() => undefined);
        this.log(id).then(
          async () => {
            await this.book(id);
          },
          () => undefined,
        );
        void Promise.all(
          rows.map(async () => {
            await this.book(id);
          }),
        );
        this.tasks.push(this.book(id));
        const booking = this.book(id);
        this.tasks.push(booking);
        await this.log(id);
      }
    }
    expect(rejectionOf(Billing)).toBeUndefined();
  });

  it('when the method releases its lock itself', () => {
    class Billing extends Books {
      @Locked('invoice:<id>')
      async settle(id: string, @CurrentLease() held?: Lease): Promise<void> {
        await held?.release();
        await this.book(id);
      }
    }
    expect(rejectionOf(Billing)).toBeUndefined();
  });

  it('on another object, or by withLock()', () => {
    class Billing extends Books {
      readonly other = new Books();
      readonly locks!: LockService;

      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.other.book(id);
        await this.locks.withLock(`invoice:${id}`, () => this.log(id));
        await this.locks.withLock('invoice:1', () => this.book(id));
      }
    }
    expect(rejectionOf(Billing)).toBeUndefined();
  });

  it('when a subclass has replaced the called method, or the calling one', () => {
    class Parent extends Books {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.book(id);
      }
    }
    class OtherCallee extends Parent {
      override async book(id: string): Promise<void> {
        await this.log(id);
      }
    }
    class OtherCaller extends Parent {
      @Locked('invoice:<id>')
      override async settle(id: string, @CurrentLease() lease?: Lease): Promise<void> {
        await this.book(id, lease);
      }
    }
    expect([OtherCallee, OtherCaller].map(rejectionOf)).toEqual([undefined, undefined]);
  });

  it('when another decorator has taken the place of the called method', () => {
    const Later = (_target: object, _name: string, descriptor: PropertyDescriptor): void => {
      const method = descriptor.value as (...args: unknown[]) => unknown;
      descriptor.value = function (this: unknown, ...args: unknown[]): unknown {
        return void setTimeout(() => method.apply(this, args), 1_000);
      };
    };
    class Billing {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.book(id);
      }

      @Later
      @Locked('invoice:<0>')
      async book(_id: string): Promise<void> {}
    }
    expect(rejectionOf(Billing)).toBeUndefined();
  });

  it('when the source of a method cannot be read', () => {
    class Native {
      declare run: () => Promise<void>;
      declare clean: () => Promise<void>;
    }
    for (const name of ['run', 'clean'] as const) {
      const value = async function (this: Native): Promise<void> {
        await this.clean();
      }.bind(new Native());
      const descriptor = { value, configurable: true, writable: true };
      Locked('nightly')(Native.prototype, name, descriptor);
      Object.defineProperty(Native.prototype, name, descriptor);
    }
    expect(rejectionOf(Native)).toBeUndefined();
  });
});

import { Injectable } from '@nestjs/common';
import { CommandBus, CommandHandler, CqrsModule, type ICommandHandler } from '@nestjs/cqrs';
import { EventEmitter2, EventEmitterModule, OnEvent } from '@nestjs/event-emitter';
import { Test } from '@nestjs/testing';
import { InjectRepository } from '@nestjs/typeorm';
import { CurrentLease, Idempotent, keepContext, Lease, Locked } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { Repository } from 'typeorm';
import {
  addTransactionalDataSource,
  deleteDataSourceByName,
  initializeTransactionalContext,
  StorageDriver,
  Transactional,
} from 'typeorm-transactional';

import { describeWithServers } from '../../../support/servers/index.js';
import { Invoice } from '../../../support/invoices.js';
import { newInvoices, paid, startApplication, type Application } from './application.js';
import { gate, openCrossing, starters, type Crossing } from './starters.js';

const WAIT = { waitMs: 100 };

@Injectable()
class Books {
  constructor(@InjectRepository(Invoice) private readonly invoices: Repository<Invoice>) {}

  @Locked('invoice:<id>', WAIT)
  async book(id: string, @CurrentLease() _lease?: Lease): Promise<void> {
    await this.add(id);
  }

  /** Books 1. It relies on the lock of its caller. */
  async add(id: string): Promise<void> {
    const invoice = await this.invoices.findOneByOrFail({ id });
    invoice.paid += 1;
    await this.invoices.save(invoice);
  }
}

/** Books 1 before and 1 after what it calls while it holds the invoice. */
@Injectable()
class Billing {
  constructor(private readonly books: Books) {}

  @Locked('invoice:<id>', WAIT)
  async settle(
    id: string,
    nested: (lease?: Lease) => Promise<unknown>,
    @CurrentLease() lease?: Lease,
  ): Promise<void> {
    await this.books.add(id);
    await nested(lease);
    await this.books.add(id);
  }
}

@Injectable()
class AuditedBooks extends Books {
  @Locked('invoice:<id>', WAIT)
  override async book(id: string, @CurrentLease() lease?: Lease): Promise<void> {
    await super.book(id, lease);
  }
}

class Book {
  constructor(
    readonly id: string,
    readonly lease?: Lease,
  ) {}
}

@CommandHandler(Book)
class BookHandler implements ICommandHandler<Book> {
  constructor(private readonly books: Books) {}

  @Locked('invoice:<command.id>', { ...WAIT, lease: (command: Book) => command.lease })
  async execute(command: Book): Promise<void> {
    await this.books.add(command.id);
  }
}

@Injectable()
class Listener {
  constructor(private readonly books: Books) {}

  @OnEvent('invoice.settled', { suppressErrors: false })
  @Locked('invoice:<event.id>', { ...WAIT, lease: (event: Book) => event.lease })
  async onSettled(event: Book): Promise<void> {
    await this.books.add(event.id);
  }
}

@Injectable()
class Transfers {
  constructor(private readonly books: Books) {}

  @Transactional()
  async between(id: string, lease?: Lease): Promise<void> {
    await this.books.book(id, lease);
  }

  @Locked('invoice:<id>')
  @Transactional()
  async pay(id: string, rest: () => Promise<unknown>): Promise<unknown> {
    await this.books.add(id);
    return rest();
  }

  @Idempotent('transfer:<id>')
  @Locked('customer:<id>')
  @Locked('invoice:<id>', WAIT)
  @Transactional()
  async all(id: string, @CurrentLease() lease?: Lease): Promise<void> {
    await this.books.book(id, lease);
  }
}

describeWithServers(['redis', 'postgres'], 'A locked method calls another one on the same key', () => {
  let application: Application;
  let billing: Billing;
  let id: string;

  beforeAll(async () => {
    initializeTransactionalContext({ storageDriver: StorageDriver.ASYNC_LOCAL_STORAGE });
    application = await startApplication({
      imports: [CqrsModule.forRoot(), EventEmitterModule.forRoot()],
      providers: [AuditedBooks, Billing, BookHandler, Books, Listener, Transfers],
      prepare: addTransactionalDataSource,
    });
    billing = application.get(Billing);
  });
  beforeEach(async () => ([id = ''] = await newInvoices(application, 1)));
  afterAll(async () => {
    await application.stop();
    deleteDataSourceByName('default');
  });

  const throughTransactional = (lease?: Lease): Promise<unknown> =>
    application.get(Transfers).between(id, lease);
  const ways: Record<string, (lease?: Lease) => Promise<unknown>> = {
    directly: (lease) => application.get(Books).book(id, lease),
    'by super.book()': (lease) => application.get(AuditedBooks).book(id, lease),
    'by a command bus': (lease) => application.get(CommandBus).execute(new Book(id, lease)),
    'by emitAsync()': (lease) =>
      application.get(EventEmitter2).emitAsync('invoice.settled', new Book(id, lease)),
    'through @Transactional': throughTransactional,
    'through all our decorators on one method': (lease) => application.get(Transfers).all(id, lease),
  };

  const holds = (): number =>
    application.events.filter(({ type, key }) => type === 'acquired' && key === `invoice:${id}`).length;

  describe.each(Object.entries(ways))('%s', (_way, call) => {
    it('and passes its lease: one hold for both', async () => {
      await billing.settle(id, call);

      expect(await paid(application, [id])).toEqual([3]);
      expect(holds()).toBe(1);
    });

    it('and passes no lease: it ends after waitMs, and the error says what to write', async () => {
      await expect(billing.settle(id, () => call())).rejects.toMatchObject({
        code: 'LOCK_TIMEOUT',
        message: expect.stringContaining('parameter `@CurrentLease() lease?: Lease`'),
      });
      expect(await paid(application, [id])).toEqual([1]);
    });
  });

  it.each(Object.entries(ways))('%s: it also works alone, and takes the lock itself', async (_way, call) => {
    await call();

    expect(await paid(application, [id])).toEqual([1]);
    expect(holds()).toBe(1);
  });

  describe('Two requests with @Transactional, one of which begins in the call chain of the other', () => {
    /** What the second one came to, and what the database says was paid by each. */
    async function payBoth({ host, guest }: Crossing): Promise<readonly unknown[]> {
      const [own = '', other = ''] = await newInvoices(application, 2);
      const transfers = application.get(Transfers);
      const ended = gate();
      const first = transfers.pay(own, () => Promise.all([host(), ended.passed]));
      const second = await guest(() => transfers.pay(other, async () => 'booked')).catch(
        (error: Error) => error,
      );
      ended.open();
      await first;
      return [second, ...(await paid(application, [own, other]))];
    }

    it.each(starters.filter(({ takesData }) => !takesData))(
      'have a transaction each, with keepContext() ($name)',
      async (starter) => {
        expect(await payBoth(openCrossing(starter, keepContext))).toEqual(['booked', 1, 1]);
      },
    );

    it.each(starters)(
      'without it the second is rejected, and the error says keepContext ($name)',
      async (starter) => {
        const rejection = {
          code: 'LOCK_INSIDE_TRANSACTION',
          message: expect.stringContaining('keepContext(queue)'),
        };

        expect(await payBoth(openCrossing(starter))).toEqual([expect.objectContaining(rejection), 1, 0]);
      },
    );
  });
});

describe('A locked method that visibly waits for itself is rejected at boot, and the error reads what to write', () => {
  async function bootErrorOf(provider: new () => object): Promise<unknown> {
    const module = Test.createTestingModule({ imports: [LockTesting.module()], providers: [provider] });
    return module.compile().then(
      () => 'it boots',
      ({ message }: Error) => message,
    );
  }

  class Parent {
    @Locked('invoice:<0>')
    async book(_id: string, @CurrentLease() _lease?: Lease): Promise<void> {}
  }

  it('super.book(id)', async () => {
    class Wrong extends Parent {
      @Locked('invoice:<id>')
      override async book(id: string, @CurrentLease() _held?: Lease): Promise<void> {
        await super.book(id);
      }
    }
    class Right extends Parent {
      @Locked('invoice:<id>')
      override async book(id: string, @CurrentLease() held?: Lease): Promise<void> {
        await super.book(id, held);
      }
    }
    expect(await bootErrorOf(Wrong)).toMatch('Pass the lease on: super.book(id, _held).');
    expect(await bootErrorOf(Right)).toBe('it boots');
  });

  it('this.book(id)', async () => {
    class Wrong extends Parent {
      @Locked('invoice:<id>')
      async settle(id: string): Promise<void> {
        await this.book(id);
      }
    }
    expect(await bootErrorOf(Wrong)).toMatch(
      'Pass the lease on: this.book(id, lease). Add the parameter "@CurrentLease() lease?: Lease" to Wrong.settle.',
    );
  });

  it('two @Locked with one key on one method', () => {
    const declare = (): unknown => {
      class Wrong {
        @Locked('invoice:<0>')
        @Locked('invoice:<0>')
        async book(_id: string): Promise<void> {}
      }
      return Wrong;
    };
    expect(declare).toThrow('the inner one would wait for the outer one. Remove one');
  });
});

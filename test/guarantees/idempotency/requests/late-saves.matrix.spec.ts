import { Injectable, Logger } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Locked } from 'nestjs-distributed-lock';
import { guardDataSource } from 'nestjs-distributed-lock/typeorm';
import { Repository } from 'typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { describeWithServers } from '../../../support/servers/index.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { newInvoices, paid, startApplication, type Application } from './application.js';
import { gate, openCrossing, starters, type Starter } from './starters.js';

@Injectable()
class Billing {
  constructor(@InjectRepository(Invoice) readonly invoices: Repository<Invoice>) {}

  @Locked('invoice:<id>')
  async read(id: string): Promise<Invoice> {
    return this.invoices.findOneByOrFail({ id });
  }

  /** Books 100, and goes on with something else while it holds the invoice. */
  @Locked('invoice:<id>')
  async pay(id: string, rest: () => Promise<unknown>): Promise<void> {
    const invoice = await this.invoices.findOneByOrFail({ id });
    invoice.paid += 100;
    await this.invoices.save(invoice);
    await rest();
  }
}

const ROUNDS = 3;
const REJECTED = { code: 'FENCED_OUT' };

describeWithServers(['redis', 'postgres'], 'A row is saved under the hold that it was read under', () => {
  let application: Application;
  let billing: Billing;
  let invoices: Repository<Invoice>;
  let id: string;

  beforeAll(async () => {
    application = await startApplication({ providers: [Billing] });
    billing = application.get(Billing);
    invoices = billing.invoices;
  });
  beforeEach(async () => ([id = ''] = await newInvoices(application, 1)));
  afterAll(() => application.stop());

  const underLock = <T>(work: () => Promise<T>): Promise<T> =>
    application.locks.withLock(`invoice:${id}`, work);

  describe('A late save by an old owner, which begins in the call chain of its successor', () => {
    /** What the late saves came to, and what the database says was paid afterwards. */
    async function saveLate(starter: Starter, save: (row: Invoice) => Promise<unknown>): Promise<unknown[]> {
      const ids = await newInvoices(application, ROUNDS);
      const results = ids.map(async (one) => {
        const row = Object.assign(await billing.read(one), { paid: 1 });
        const { host, guest } = openCrossing(starter);
        const saved = gate();
        const successor = billing.pay(one, () => Promise.all([host(), saved.passed]));
        const result = await guest(() => save(row)).catch((error: unknown) => error);
        saved.open();
        await successor;
        return result;
      });
      return [await Promise.all(results), await paid(application, ids)];
    }

    it.each(starters)('$name: is rejected, and changes nothing', async (starter) => {
      const [results, amounts] = await saveLate(starter, (row) => invoices.save(row));

      expect(results).toEqual(Array(ROUNDS).fill(expect.objectContaining(REJECTED)));
      expect(amounts).toEqual(Array(ROUNDS).fill(100));
    });

    it.each(starters)(
      'the control, without guards, $name: undoes the payment of the successor',
      async (starter) => {
        const [, amounts] = await saveLate(starter, (row) =>
          application.database.getRepository(Invoice).save(row),
        );

        expect(amounts).toEqual(Array(ROUNDS).fill(1));
      },
    );
  });

  describe('A row that was read under an earlier hold is rejected', () => {
    const contents = (): Promise<unknown> =>
      application.database
        .getRepository(Invoice)
        .findOne({ where: { id }, relations: { lines: true }, withDeleted: true });

    /** The same write is right as soon as the row is read anew. */
    async function expectRejectedWhenStale<T>(
      read: () => Promise<T>,
      write: (row: T) => Promise<unknown>,
    ): Promise<void> {
      const row = await underLock(read);
      const before = await contents();

      await expect(underLock(() => write(row))).rejects.toMatchObject(REJECTED);
      expect(await contents()).toEqual(before);
      await underLock(async () => write(await read()));
      expect(await contents()).not.toEqual(before);
    }

    const writes: Record<string, (row: Invoice) => Promise<unknown>> = {
      'save()': (row) => invoices.save(Object.assign(row, { paid: 1 })),
      'save() of the row itself': (row) => Object.assign(row, { paid: 1 }).save(),
      'remove()': (row) => invoices.remove(row),
      'softRemove()': (row) => invoices.softRemove(row),
    };

    it.each(Object.entries(writes))('by %s', async (_way, write) => {
      await expectRejectedWhenStale(() => invoices.findOneByOrFail({ id }), write);
    });

    it('also when a query builder has read it', async () => {
      const read = (): Promise<Invoice> => invoices.createQueryBuilder('one').where({ id }).getOneOrFail();
      await expectRejectedWhenStale(read, (row) => invoices.save(Object.assign(row, { paid: 1 })));
    });

    const writesOfLines: Record<string, (row: Invoice, line: InvoiceLine) => Promise<unknown>> = {
      'save() of the whole': (row, line) => {
        line.text = 'changed';
        return invoices.save(row);
      },
      'save()': (_, line) => invoices.manager.save(Object.assign(line, { text: 'changed' })),
      'remove()': (_, line) => invoices.manager.remove(line),
    };

    it.each(Object.entries(writesOfLines))('also a line that came with it, by %s', async (_way, write) => {
      await application.database.getRepository(InvoiceLine).insert({ invoice: { id }, text: 'as it was' });
      const read = (): Promise<Invoice> =>
        invoices.findOneOrFail({ where: { id }, relations: { lines: true } });
      await expectRejectedWhenStale(read, (row) => write(row, row.lines[0]!));
    });

    it('also a line of which only the database knows the invoice, under two locks', async () => {
      await application.database.getRepository(InvoiceLine).insert({ invoice: { id }, text: 'as it was' });
      const [another = ''] = await newInvoices(application, 1);
      const read = (): Promise<InvoiceLine> =>
        invoices.manager.findOneByOrFail(InvoiceLine, { invoice: { id } });
      await expectRejectedWhenStale(read, (line) =>
        application.locks.withLock(`invoice:${another}`, () =>
          invoices.manager.save(Object.assign(line, { text: 'changed' })),
        ),
      );
    });

    it('also when its reader had lost the lock, and read it after the next owner came', async () => {
      const [entered, read, saved] = [gate(), gate(), gate()];
      let row!: Invoice;
      const old = application.locks.withLock(`invoice:${id}`, async (lease) => {
        await lease.release();
        await entered.passed;
        row = await invoices.findOneByOrFail({ id });
        read.open();
        await saved.passed;
      });
      await underLock(async () => {
        entered.open();
        await read.passed;
        await invoices.update({ id }, { paid: 100 });
        await expect(invoices.save(Object.assign(row, { paid: 1 }))).rejects.toMatchObject(REJECTED);
      });
      saved.open();
      await old;
      expect(await paid(application, [id])).toEqual([100]);
    });
  });

  it('a row that was read under the present hold is saved, as often as its owner likes', async () => {
    await underLock(async () => {
      const row = await invoices.findOneByOrFail({ id });
      for (row.paid = 1; row.paid <= 3; row.paid++) await invoices.save(row);
    });
    expect(await paid(application, [id])).toEqual([3]);
  });

  it('reload() makes an old row a fresh one', async () => {
    const row = await billing.read(id);
    await billing.pay(id, async () => {
      await row.reload();
      row.paid += 1;
      await row.save();
    });
    expect(await paid(application, [id])).toEqual([101]);
  });

  describe('A row that was read before its lock was taken', () => {
    it('is saved, with one warning that names the place', async () => {
      const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation();
      for (const amount of [1, 2]) {
        const row = await invoices.findOneByOrFail({ id });
        await underLock(async () => {
          await invoices.save(Object.assign(row, { paid: amount }));
        });
      }
      const warnings = warningsIn(warn, 'READ_BEFORE_LOCK');
      warn.mockRestore();

      expect(await paid(application, [id])).toEqual([2]);
      expect(warnings).toEqual([
        expect.stringMatching(
          /Invoice by save\(\) wrote a row that was read before its lock.*late-saves\.matrix\.spec\.ts:\d+/,
        ),
      ]);
    });

    it("is rejected with readBeforeLock: 'refuse'", async () => {
      const rejecting = await application.connect();
      guardDataSource(rejecting, application.locks, { readBeforeLock: 'refuse' });
      const row = await rejecting.getRepository(Invoice).findOneByOrFail({ id });
      const save = underLock(() => rejecting.manager.save(Object.assign(row, { paid: 1 })));

      await expect(save).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
      expect(await paid(application, [id])).toEqual([0]);
      await rejecting.destroy();
    });

    it('is one that an older transaction shows inside the lock, where it sees one snapshot', async () => {
      const rejecting = await application.connect();
      guardDataSource(rejecting, application.locks, { readBeforeLock: 'refuse' });
      const payFrom = (level: 'READ COMMITTED' | 'REPEATABLE READ'): Promise<unknown> =>
        rejecting.transaction(level, async (older) => {
          await older.count(Invoice);
          await billing.pay(id, () => Promise.resolve());
          await underLock(async () => {
            const row = await older.findOneByOrFail(Invoice, { id });
            await rejecting.manager.save(Object.assign(row, { paid: row.paid + 1 }));
          });
        });

      await expect(payFrom('REPEATABLE READ')).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
      expect(await paid(application, [id])).toEqual([100]);
      await payFrom('READ COMMITTED');
      expect(await paid(application, [id])).toEqual([201]);
      await rejecting.destroy();
    });
  });

  it('also when only its many-to-many relation is old: the label that the successor has added stays', async () => {
    const readWithLabels = (): Promise<Invoice> =>
      invoices.findOneOrFail({ where: { id }, relations: { labels: true } });
    const names = [`first of ${id}`, `second of ${id}`];
    await application.database.getRepository(Label).insert(names.map((name) => ({ name })));
    const [first, second] = names.map((name) => ({ name })) as [Label, Label];
    await underLock(async () => invoices.save(Object.assign(await readWithLabels(), { labels: [first] })));
    const old = await underLock(readWithLabels);
    await underLock(async () =>
      invoices.save(Object.assign(await readWithLabels(), { labels: [first, second] })),
    );
    await expect(underLock(() => invoices.save(old))).rejects.toMatchObject(REJECTED);
    expect((await readWithLabels()).labels.map(({ name }) => name).sort()).toEqual(names);
  });
});

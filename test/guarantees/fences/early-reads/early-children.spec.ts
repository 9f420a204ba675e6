import { type GuardOptions, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Invoice, InvoiceLine } from '../../../support/invoices.js';
import { Owners } from '../../../support/owners.js';
import { apart } from './contention.js';

describeOnDatabases(['sqlite'], 'A child that was loaded before the lock, and has changed since', (start) => {
  let owners: Owners;
  afterEach(() => owners.stop().finally(() => jest.restoreAllMocks()));

  async function setUp(options: GuardOptions = {}) {
    owners = await Owners.on(await start());
    const { locks, repository } = await owners.add(options);
    const [invoices, lines] = [repository(Invoice), repository(InvoiceLine)];
    const locked = (id: string, work: () => Promise<unknown>) =>
      apart(() => locks.withLock(`invoice:${id}`, work));
    await locked('old', () => invoices.save({ id: 'old', lines: [{ text: 'desk' }] }));
    const early = await lines.findOneOrFail({ where: { text: 'desk' }, relations: { invoice: true } });
    await locked('old', () => lines.save({ id: early.id, invoice: { id: 'old' }, text: 'lamp' }));
    const stored = async () =>
      (await lines.find({ relations: { invoice: true }, order: { id: 'ASC' } })).map(
        ({ invoice, text }) => `${invoice.id} ${text}`,
      );
    return { invoices, lines, locked, early, stored };
  }

  it('is copied to a new parent under a new id', async () => {
    const { invoices, lines, locked, early, stored } = await setUp();
    await locked('new', async () => {
      const invoice = await invoices.save({ id: 'new' });
      await lines.save(Object.assign(early, { id: early.id + 1, invoice }));
    });
    expect(await stored()).toEqual(['old lamp', 'new desk']);
  });

  it("is saved through a cascade with readBeforeLock: 'warn'", async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    const { invoices, locked, early, stored } = await setUp({ readBeforeLock: 'warn' });
    await locked('old', () => invoices.save({ id: 'old', lines: [early] }));
    expect(await stored()).toEqual(['old desk']);
  });

  it('is rejected in a cascade, except inside unfenced()', async () => {
    const { invoices, locked, early, stored } = await setUp();
    const save = () => invoices.save({ id: 'old', lines: [early] });
    await expect(locked('old', save)).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    await locked('old', () => unfenced('restores the line', save));
    expect(await stored()).toEqual(['old desk']);
  });
});

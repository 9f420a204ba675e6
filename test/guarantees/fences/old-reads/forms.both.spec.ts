// Each form of write after an old read: which ones the guard rejects, and which ones still lose an update.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import {
  describeBehindPgBouncer,
  describeOnDatabases,
  type TestDatabase,
} from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { apart } from '../early-reads/contention.js';
import { Account, ENTITIES, Line, Receipt } from './accounts.js';
import { CORRECT, type Form, REJECTED, UNSEEN } from './forms.js';
import { Standby } from './standby.js';

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'A write after an old read', testForms);
describeBehindPgBouncer('A write after an old read', testForms);

it('lists in the manual exactly the forms that lose an update in silence', () => {
  const page = readFileSync(join(REPOSITORY, 'docs/reference/clusters.md'), 'utf8');
  const [list] = /(?:^- .*\n)+/m.exec(page.split('\n## Old reads\n')[1]!)!;

  expect(list.match(/(?<=^- ).*/gm)).toEqual(Object.keys(UNSEEN));
});

function testForms(start: () => Promise<TestDatabase>): void {
  const sent = new SentStatements();
  let owners: Owners;
  let standby: Standby;
  let earlier: Owner;
  let owner: Owner;
  let rows = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), ENTITIES);
    standby = await Standby.of(owners.database);
    earlier = await owners.add();
    owner = await owners.add({}, { logger: sent });
    const { dataSource, locks } = owner;
    standby.serve(dataSource);
    await locks.withLock('account:first', () => dataSource.manager.count(Account));
  });
  afterEach(() => standby.catchUp());
  afterAll(() => owners.stop());

  const locked = <T>({ locks }: Owner, id: string, work: () => Promise<T>) =>
    apart(() => locks.withLock(`account:${id}`, work));

  /** Lets earlier owners create an account and pay into it. Returns the functions that run the form, and read its effect. */
  async function prepare({ work, missed, isClosed, paid = 11, ofLine = 1 }: Form) {
    const id = `row${++rows}`;
    const other = earlier.dataSource.manager;
    await locked(earlier, id, async () => {
      if (missed !== 'row') await other.insert(Account, { id, closedAt: isClosed ? new Date() : null });
      await other.insert(Line, { id, accountId: id });
    });
    await standby.pause();
    await locked(earlier, id, async () => {
      if (missed === 'row') return other.insert(Account, { id, paid: 1 });
      await other.increment(Account, { id }, 'paid', 1);
      return other.increment(Line, { id }, 'paid', 1);
    });
    if (missed === 'nothing') await standby.pause();
    const { manager } = owner.dataSource;
    const freshRow = () => manager.findOneOrFail(Account, { where: { id }, withDeleted: true });
    const old = standby.reading.bind(standby);
    return {
      run: () => locked(owner, id, () => work({ manager, id, old, freshRow, oldRow: () => old(freshRow) })),
      receipts: () => other.countBy(Receipt, { id }),
      stored: async () => ({
        paid: (await other.findOne(Account, { where: { id }, withDeleted: true }))?.paid,
        ofLine: (await other.findOneBy(Line, { id }))?.paid,
      }),
      right: { paid, ofLine },
    };
  }

  it.each(Object.entries(REJECTED))('commits nothing, and its retry is right: %s', async (_, form) => {
    const { run, stored, receipts, right } = await prepare(form);
    owner.events.length = 0;

    await expect(run()).rejects.toMatchObject({ code: 'FENCED_OUT' });

    expect([await stored(), await receipts()]).toEqual([{ paid: 1, ofLine: 1 }, 0]);
    const causes = owner.events.flatMap((event) =>
      event.type === 'stale-write-refused' ? `${event.reason}, successor ${event.successor?.name}` : [],
    );
    expect(new Set(causes)).toEqual(new Set(['old-read, successor undefined']));
    await standby.catchUp();
    await run();
    expect(await stored()).toEqual(right);
  });

  it.each(Object.entries(CORRECT))('passes if it is right: %s', async (_, form) => {
    const { run, stored, right } = await prepare(form);

    await run();

    expect(await stored()).toEqual(right);
  });

  describe.each(Object.entries(UNSEEN))('is a known limit: %s', (_limit, forms) => {
    it.each(Object.entries(forms))('%s', async (_, form) => {
      const lagging = await prepare(form);
      await lagging.run();
      expect(await lagging.stored()).not.toEqual(lagging.right);

      const control = await prepare(form);
      await standby.catchUp();
      await control.run();
      expect(await control.stored()).toEqual(control.right);
    });
  });

  it('names the old read and its remedy, and no newer owner', async () => {
    const error = await (await prepare(REJECTED['save()']!)).run().catch((thrown) => thrown);

    expect(error.message).toMatch(/followed an old read.*send all reads under a lock to the primary/);
    expect(error.message).not.toContain('newer owner');
  });

  it('still names the newer owner if the lock is lost too', async () => {
    const { run } = await prepare({
      async work({ manager, id, oldRow }) {
        const account = await oldRow();
        const successor = await owners.takeOver(owner.locks.runtime.leases[0]!, earlier);
        await successor.release();
        await manager.update(Account, id, { paid: account.paid + 10 });
      },
    });

    await expect(run()).rejects.toThrow('a newer owner has the lock');
  });

  it('takes only the statements of plain TypeORM to compare the version', async () => {
    const { run } = await prepare(REJECTED['save() with a new row']!);
    await standby.catchUp();
    sent.take();
    await run();

    expect(sent.take().map((sql) => sql.split(/\W/)[0])).toEqual([
      'SELECT',
      'SELECT',
      'SELECT',
      'START',
      'INSERT',
      'UPDATE',
      'COMMIT',
    ]);
  });
}

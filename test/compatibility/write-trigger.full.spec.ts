import { Bank } from '../orm/bank.js';
import { driver } from '../orm/libraries.js';
import { install } from '../orm/write-trigger/outcome.js';
import { describeOnDatabases, describeOnEachDatabase } from '../support/databases.js';
import { Invoice } from '../support/invoices.js';
import { Owners, seed } from '../support/owners.js';
import { LAST_RELEASE, Replica } from './releases.js';
import type { Commands } from './write-trigger-process.js';

const APPLICATION = 'test/compatibility/write-trigger-process.ts';
let old: Replica<Commands>;
let last: Replica<Commands>;
let present: Replica<Commands>;
beforeAll(() => {
  old = new Replica('0.8', APPLICATION);
  last = new Replica(LAST_RELEASE, APPLICATION);
  present = new Replica('present', APPLICATION);
});
afterAll(() => Promise.all([old.kill(), last.kill(), present.kill()]));

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'beside the last release', (_start, dialect, kind) => {
  const bank = new Bank(kind, driver);
  const deposit = async (replica: Replica<Commands>) =>
    replica.do('deposit', bank.url, (await bank.account()).id);

  it('a fenced transaction sends no further statement', async () => {
    expect(await deposit(present)).toEqual(await deposit(last));
  });

  it('a trigger with a key replaces that of 0.8, and accepts both versions', async () => {
    for (const sql of await old.do('triggerSql', dialect, 'account')) await bank.admin.query(sql);
    await expect(deposit(present)).rejects.toThrow('did not come through the guards');
    await install(bank, 'account', { key: 'account:<id>' });
    await deposit(present);
    await deposit(last);
  });
});

describeOnEachDatabase('a trigger that 0.8 has installed', (start, dialect) => {
  let owners: Owners;
  beforeAll(async () => void (owners = await Owners.on(await start())));
  afterAll(() => owners.stop());

  it("accepts this release's guard, and rejects a DataSource without it", async () => {
    const [owner, plain] = [await owners.add(), await owners.add({ plain: true })];
    await seed(owner, '1');
    for (const sql of await old.do('triggerSql', dialect, 'invoice')) await plain.dataSource.query(sql);
    const lease = await owners.hold(owner, 'invoice:1');
    await lease.run(() => owner.repository(Invoice).update({ id: '1' }, { paid: 7 }));
    await expect(plain.repository(Invoice).update({ id: '1' }, { paid: 8 })).rejects.toThrow(
      'did not come through the guards',
    );
    expect(await plain.repository(Invoice).findOneByOrFail({ id: '1' })).toMatchObject({ paid: 7 });
    await lease.release();
  });
});

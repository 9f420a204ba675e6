// Follows "Write without the lock" in docs/fencing/typeorm.md.
import { toHttpException } from 'nestjs-distributed-lock';

import { describeOnDatabases } from '../../support/databases.js';
import { elsewhere, type Owner, Owners } from '../../support/owners.js';
import { exportsOf } from '../idempotency/payments/recipe-files.js';

describeOnDatabases(['postgres'], 'the account of the manual', (start) => {
  let Account: new () => { id: number; balance: number; label: string };
  let owners: Owners;
  let owner: Owner, other: Owner;

  async function open(options: string): Promise<void> {
    ({ Account } = await exportsOf('docs/fencing/typeorm.md', (code) =>
      code
        .replace("@FencedBy('account:<id>')", `@FencedBy('account:<id>', ${options})`)
        .replace('@Column()', '@Column() label: string; @Column()'),
    ));
    owners = await Owners.on(await start(), [Account]);
    [owner, other] = [await owners.add(), await owners.add()];
    await accounts().insert({ id: 1, balance: 0, label: 'old' });
  }
  afterEach(() => owners.stop());

  const accounts = () => owner.repository(Account);
  const load = () => accounts().findOneByOrFail({ id: 1 });
  const writeUnlocked = (values: object) => elsewhere(() => other.repository(Account).update(1, values));

  describe("with unfencedWrites: 'allow'", () => {
    beforeEach(() => open("{ unfencedWrites: 'allow' }"));

    it('still rejects a stale owner', async () => {
      const lease = await owners.hold(owner, 'account:1');
      await owners.takeOver(lease, other);
      await writeUnlocked({ label: 'new' });
      await expect(lease.run(() => accounts().update(1, { balance: 5 }))).rejects.toMatchObject({
        code: 'FENCED_OUT',
      });
      expect(await load()).toMatchObject({ balance: 0, label: 'new' });
    });

    it("loses an unlocked change to an owner's save()", async () => {
      await owner.locks.withLock('account:1', async () => {
        const account = await load();
        await writeUnlocked({ label: 'new' });
        await accounts().save(Object.assign(account, { balance: 5 }));
      });
      expect(await load()).toMatchObject({ balance: 5, label: 'old' });
    });

    it.each([
      [{ label: 'new' }, { balance: 5, label: 'new' }],
      [{ balance: 9 }, { balance: 9, label: 'old' }],
    ])("keeps the unlocked change %j beside an owner's update()", async (change, expected) => {
      await owner.locks.withLock('account:1', async () => {
        const { balance } = await load();
        await writeUnlocked(change);
        await accounts().update({ id: 1, balance }, { balance: balance + 5 });
      });
      expect(await load()).toMatchObject(expected);
    });
  });

  it("does not claim a takeover if it is written under another row's lock", async () => {
    await open('{}');
    const error = await owner.locks
      .withLock('account:2', () => accounts().update({ label: 'old' }, { balance: 5 }))
      .catch(toHttpException);
    expect(error).toMatchObject({
      problem: { code: 'FENCED_OUT', detail: expect.stringContaining('or does not cover that data') },
    });
  });
});

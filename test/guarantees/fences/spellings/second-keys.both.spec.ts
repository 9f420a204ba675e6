// With a fenced child, the calls for two spellings of one id exclude each other.
import type { Lease } from 'nestjs-distributed-lock';
import type { ColumnOptions } from 'typeorm';

import {
  describeOnDatabases,
  describeOnEachDatabase,
  type TestDatabase,
} from '../../../support/databases.js';
import { elsewhere, type Owner, Owners } from '../../../support/owners.js';
import { inRotation } from '../../../support/rotation.js';
import { sized } from '../../../support/suites.js';
import { loanKey, modelOf } from './model.js';
import { ignoringCase, SPELLINGS, withCollations } from './spellings.js';

let owners: Owners;
afterEach(() => owners.stop().finally(() => jest.restoreAllMocks()));

async function bank(start: () => Promise<TestDatabase>, column: ColumnOptions) {
  const model = modelOf(column);
  owners = await Owners.on(await start().then(withCollations), Object.values(model));
  const [ann, bob] = [await owners.add(), await owners.add()];
  const locked = <T>({ locks }: Owner, id: string, work: (lease: Lease) => T) =>
    elsewhere(() => locks.withLock(loanKey(id), { waitMs: 0 }, work));
  const addFee = ({ dataSource }: Owner, id: string) => dataSource.manager.insert(model.Fee, { loanId: id });
  const heldBy = ({ locks }: Owner) =>
    locks
      .overview()
      .held.map(({ key }) => key)
      .sort();
  for (const owner of [ann, bob]) await locked(owner, 'first', () => undefined); // runs the self-test
  return { ann, bob, locked, addFee, heldBy, fees: () => ann.dataSource.manager.count(model.Fee) };
}

describeOnEachDatabase('The second key of a fenced child', (start, _, kind) => {
  const cases = SPELLINGS.filter(({ on, stored }) => on.includes(kind) && stored !== Number);

  it.each(sized({ short: cases.slice(0, 2), full: inRotation(cases, 3, kind) }))(
    'keeps out the other spelling, in silence: $name',
    async ({ column, stored, typed }) => {
      const { ann, bob, locked, addFee, fees } = await bank(start, column);
      const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
      const spellings = [String(stored(7)), typed(String(stored(7)))];
      for (const [first, second] of [spellings, [...spellings].reverse()] as [string, string][])
        await locked(ann, first, async (lease) => {
          expect([lease.key, typeof lease.token]).toEqual([loanKey(first), 'number']);
          await expect(locked(bob, second, () => addFee(bob, second))).rejects.toMatchObject({
            code: 'LOCK_TIMEOUT',
            key: loanKey(second),
          });
          await addFee(ann, first);
          await addFee(ann, first);
        });
      expect(await fees()).toBe(4);
      expect(warn).not.toHaveBeenCalled();
    },
  );

  it('rejects the insert of a stale owner of another spelling, also after its first write', async () => {
    const { ann, bob, locked, addFee, fees } = await bank(start, ignoringCase(kind));
    const stale = locked(ann, 'LN-1', async (lease) => {
      await addFee(ann, 'LN-1');
      // The store forgets the second key, and its owner does not notice.
      const { claim, lockStore } = lease.each[1]!.hold;
      await lockStore.release({ ...claim, keepForMs: 0 }, 5_000);
      await locked(bob, 'Ln-1', () => addFee(bob, 'Ln-1'));
      await addFee(ann, 'LN-1');
    });
    await expect(stale).rejects.toMatchObject({ code: expect.stringMatching(/FENCED_OUT|LEASE_LOST/) });
    expect(await fees()).toBe(2);
  });

  it.each([
    ['a reentrant call', ['LN-1'], 'LN-1'],
    ['a call for the shared spelling', ['LN-1'], 'ln-1'],
    ['such a call under a list', ['LN-1', 'ln-2'], 'ln-1'],
  ])('lets %s write after its caller has returned', async (_, ids, id) => {
    const { ann, addFee, fees } = await bank(start, ignoringCase(kind));
    let inner: Promise<unknown> | undefined;
    const outer: Promise<void> = ann.locks.withLock(ids.map(loanKey), (lease) => {
      const options = ids.includes(id) ? { lease } : {};
      inner = ann.locks.withLock(loanKey(id), options, () => outer.then(() => addFee(ann, id)));
    });
    await outer;
    await inner;
    expect(await fees()).toBe(1);
  });

  it('is not taken for an id in the shared spelling', async () => {
    const { ann, locked, heldBy } = await bank(start, ignoringCase(kind));
    expect(await locked(ann, 'ln-1', () => heldBy(ann))).toEqual(['loan:ln-1']);
    expect(await locked(ann, 'LN-1', () => heldBy(ann))).toEqual(['loan:LN-1', 'loan:ln-1']);
  });
});

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql'],
  'A collation that the entity does not declare',
  (start, dialect) => {
    const [change, held] =
      dialect === 'mysql'
        ? ['MODIFY loanId varchar(255) COLLATE utf8mb4_bin', ['loan:LN-1']]
        : ['ALTER "loanId" TYPE citext', ['loan:LN-1', 'loan:ln-1']];

    it('is read from the catalog', async () => {
      const { ann, locked, heldBy } = await bank(start, { type: 'varchar' });
      await ann.dataSource.query(`ALTER TABLE fee ${change}`);
      await ann.dataSource.query(`ALTER TABLE rate ${change}`);
      const next = await owners.add();
      await locked(next, 'first', () => undefined);
      expect(await locked(next, 'LN-1', () => heldBy(next))).toEqual(held);
    });
  },
);

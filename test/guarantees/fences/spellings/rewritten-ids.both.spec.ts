// The warning for an id that its column rewrites, and the errors for a short id in char(n).
import type { ColumnOptions } from 'typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import {
  describeOnDatabases,
  describeOnEachDatabase,
  type TestDatabase,
} from '../../../support/databases.js';
import { type OwnerOptions, Owners } from '../../../support/owners.js';
import { loanKey, modelOf } from './model.js';
import { SPELLINGS } from './spellings.js';

let owners: Owners;
afterEach(() => owners.stop().finally(() => jest.restoreAllMocks()));

async function bank(start: () => Promise<TestDatabase>, column: ColumnOptions, options?: OwnerOptions) {
  const { Loan, Tag, Account } = modelOf(column);
  owners = await Owners.on(await start(), [Loan, Tag, Account]);
  const { locks, repository } = await owners.add(options);
  const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
  const locked = (id: string | number, work: () => unknown = () => 'ran') =>
    locks.withLock(loanKey(id), work);
  return { locks, loans: repository(Loan), locked, warn };
}

describeOnEachDatabase('A lock on an id that its column rewrites', (start, _, kind) => {
  it.each(SPELLINGS.filter(({ on, cause }) => on.includes(kind) && cause !== 'collation'))(
    'runs, and logs one warning with the stored spelling: $name',
    async ({ column, stored, typed, isInteger }) => {
      // An enforcing guard rejects such a lock.
      const isRejected = isInteger && !column.transformer;
      const { locked, warn } = await bank(start, column, { mode: isRejected ? 'observe' : 'enforce' });
      for (const id of [stored(7), 'all']) await locked(id);
      expect(warn).not.toHaveBeenCalled();

      for (const n of [7, 8]) expect(await locked(typed(String(stored(n))))).toBe('ran');
      expect(warn).toHaveBeenCalledTimes(1);
      expect(warningsIn(warn, 'KEY_REWRITTEN')).toEqual([
        expect.stringMatching(`Loan.id.* as "${stored(7)}"`),
      ]);
    },
  );
});

describeOnDatabases(['postgres'], 'A rewritten id', (start) => {
  const UUID = '5d41402a-bc4b-4a76-b971-9d911017c592';

  it.each([
    [`loan:{${UUID}}`, UUID],
    [`account:1:1:${UUID}`, 'true'],
  ])('is found in the hand-written key %s', async (key, stored) => {
    const { locks, warn } = await bank(start, { type: 'uuid' });
    await locks.withLock(key, () => undefined);
    expect(warningsIn(warn, 'KEY_REWRITTEN')).toEqual([expect.stringContaining(`as "${stored}"`)]);
  });

  it('is named by the error of an update', async () => {
    const { loans, locked } = await bank(start, { type: 'uuid' });
    await loans.insert({ id: UUID });
    const id = UUID.replaceAll('-', '');
    await expect(locked(id, () => loans.update(id, { paid: 5 }))).rejects.toThrow(
      `The row's lock is "loan:${UUID}"`,
    );
  });

  it('cannot commit an unchanged save() if the entity declares its uuid column as text', async () => {
    const { loans, locked } = await bank(start, { type: 'varchar' });
    await loans.query('DROP TABLE loan_tags_tag; ALTER TABLE loan ALTER id TYPE uuid USING id::uuid');
    const save = () => loans.save({ id: UUID, paid: 5 });
    await locked(UUID, save);
    await expect(locked(UUID.replaceAll('-', ''), save)).rejects.toThrow('another spelling');
  });

  it('is not blamed on char(n) if it fills its column', async () => {
    const { loans, locked } = await bank(start, { type: 'char', length: 4 });
    await loans.insert({ id: 'LN-1' });
    await expect(locked('LN-1 ', () => loans.update('LN-1 ', { paid: 5 }))).rejects.toThrow(
      'lock is "loan:LN-1"',
    );
  });

  it('fails under both keys if it is too short for char(n), with a cure that works', async () => {
    const { loans, locked } = await bank(start, { type: 'char', length: 6 });
    await loans.insert({ id: 'LN-1' });
    const pay = async () =>
      loans.save(Object.assign(await loans.findOneByOrFail({ id: 'LN-1' }), { paid: 5 }));
    const message = expect.stringMatching(/Loan.id is a char\(n\) column.*pads.*varchar/);
    await expect(locked('LN-1', pay)).rejects.toMatchObject({ code: 'UNFENCED_WRITE', message });
    await expect(locked('LN-1  ', pay)).rejects.toMatchObject({ code: 'FENCED_OUT', message });

    await loans.query('ALTER TABLE loan ALTER COLUMN id TYPE varchar');
    await locked('LN-1', pay);
    expect(await loans.find()).toMatchObject([{ id: 'LN-1', paid: 5 }]);
  });
});

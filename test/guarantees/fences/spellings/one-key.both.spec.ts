// Even without second keys, the writes to one row pass under at most one lock key. Each column and spelling is crossed with each write path.
import { sampleFor } from '../../../../scripts/ci-plan.mjs';
import { describeOnEachDatabase } from '../../../support/databases.js';
import { elsewhere, type Owner, type Owners, withOwners } from '../../../support/owners.js';
import { inRotation } from '../../../support/rotation.js';
import { SEED } from '../../../support/seed.js';
import { sized } from '../../../support/suites.js';
import { loanKey, type Model, modelOf } from './model.js';
import { type Spelling, SPELLINGS, withCollations, withoutSecondKeys } from './spellings.js';
import { type Call, type PathName, WRITE_PATHS, type WritePath } from './write-paths.js';

const INSERTS: PathName[] = ['insert() of a child', 'insert() of a deleted id', 'orIgnore() of a deleted id'];

/** The paths that still accept a second key. docs/reference/limits.md states them. */
function openPaths({ name, cause, isInteger }: Spelling): PathName[] {
  if (isInteger) return [];
  // The database rejects a malformed number in each write, unless IGNORE turns that into a warning.
  if (cause === 'comparison') return ['orIgnore() of a deleted id'];
  const open: PathName[] = ['update() that matches nothing', ...INSERTS];
  if (cause === 'type') open.push('upsert()', 'orUpdate()');
  // The stamp finds no loan 7.3, and the junction row is rounded to loan 7.
  if (name === 'int with a fraction') open.push('relation().add()');
  return open;
}

/** Tries each path on two fresh rows: under the stored spelling, and under the typed one. */
async function tryPaths(owners: Owners, model: Model, spelling: Spelling) {
  const [owner, rival] = [withoutSecondKeys(await owners.add()), withoutSecondKeys(await owners.add())];
  const { manager } = owner.dataSource;
  await manager.insert(model.Tag, { id: 1 });
  let rows = 0;

  async function attempt({ keyOf = loanKey, prepare, write }: WritePath, isTyped: boolean) {
    const stored = spelling.stored(++rows);
    const locked = (
      { locks, dataSource }: Owner,
      id: Call['id'],
      work: WritePath['write'],
    ): Promise<unknown> =>
      elsewhere(() =>
        locks.withLock(keyOf(id), ({ token }) => {
          // Under the stored spelling, no rival gets the lock. So the call makes the rival's change itself.
          const asRival: Call['asRival'] = (change) =>
            id === stored ? change(call) : locked(rival, stored, change);
          const call: Call = { ...model, manager: dataSource.manager, id, token, asRival };
          return work(call);
        }),
      );
    await manager.insert(model.Loan, { id: stored, terms: {} });
    if (prepare) await locked(rival, stored, prepare);
    const receipts = await manager.count(model.Receipt);
    const failure = await locked(owner, isTyped ? spelling.typed(String(stored)) : stored, write).then(
      (result) => (Object(result).affected === 0 ? 'no row' : undefined),
      String,
    );
    return { failure, hasCommitted: (await manager.count(model.Receipt)) > receipts };
  }

  const rejectedOwners: string[] = [];
  const secondKeys: string[] = [];
  for (const [name, path] of Object.entries<WritePath>(WRITE_PATHS)) {
    const { failure } = await attempt(path, false);
    if (failure) rejectedOwners.push(`${name}: ${failure}`);
    const second = await attempt(path, true);
    if (!second.failure || second.hasCommitted) secondKeys.push(name);
  }
  return { rejectedOwners, secondKeys: secondKeys.sort() };
}

beforeEach(() => void jest.spyOn(process, 'emitWarning').mockImplementation());
afterEach(() => jest.restoreAllMocks());

describeOnEachDatabase('Writes to one row pass under one key', (start, _, kind) => {
  const cases = SPELLINGS.filter(({ on }) => on.includes(kind));
  const sample = sampleFor(String(SEED), Object.keys(cases), 2).map((index) => cases[Number(index)]!);

  it.each(sized({ short: sample, full: inRotation(cases, 3, kind) }))('$name', async (spelling) => {
    const model = modelOf(spelling.column);
    const test = async (owners: Owners) =>
      expect(await tryPaths(owners, model, spelling)).toEqual({
        rejectedOwners: [],
        secondKeys: openPaths(spelling).sort(),
      });
    await withOwners(() => start().then(withCollations), test, Object.values(model));
  });
});

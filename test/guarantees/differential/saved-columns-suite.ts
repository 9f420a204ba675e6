// The tests of saved-columns.spec.ts and its variants: a single-statement save() gives TypeORM's result for every column type.
// `SAVES` and `SEED` choose the generated saves.
import { type DatabaseKind, describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { seededRandom } from '../../support/seed.js';
import { type ColumnType, columnTypesOf } from './column-types.js';
import { type Save, SavedColumns, type Values } from './saved-columns.js';

const SAVES = Number(process.env['SAVES'] ?? 40);
const PAID = { paid: 1 };

export function describeSavedColumns(...kinds: DatabaseKind[]): void {
  describeOnDatabases(kinds, 'save() with and without the guard', compareSaves);
}

function compareSaves(start: () => Promise<TestDatabase>, dialect: string): void {
  const types = columnTypesOf(dialect);
  let saves: SavedColumns;
  beforeAll(async () => void (saves = await SavedColumns.on(await start())));
  afterAll(() => saves.stop());

  /** Returns how many were one statement. */
  async function expectSame(...cases: Save[]): Promise<number> {
    const before = saves.singleStatements;
    for (const save of cases) {
      const { guarded, unguarded } = await saves.compare(save);
      expect({ save, ...guarded }).toEqual({ save, ...unguarded });
    }
    return saves.singleStatements - before;
  }

  it.each(Object.entries(types))('has the same result, row and write for %s', async (name, type) => {
    const [one, other, none] = [{ [name]: 0 }, { [name]: 1 }, { [name]: null }] as [Values, Values, Values];
    const loaded = { isLoaded: true, literals: PAID };
    const patch = { isLoaded: false, literals: PAID };

    expect(await expectSame({ ...loaded, stored: one })).toBe(Number(type.isListed));
    await expectSame(
      { ...loaded, stored: one, outside: other },
      { ...loaded, stored: none, assigned: one },
      { ...loaded, stored: none, outside: other },
      { ...patch, stored: one, assigned: one },
    );
    if (type.isListed) await expectSame(...moreSavesOf(name, type));
  });

  it('inserts a row again that was deleted outside', async () => {
    await expectSame({ isLoaded: true, stored: { int: 0 }, outside: 'delete', literals: PAID });
  });

  it('undoes an outside change, even if the application has changed nothing', async () => {
    await expectSame({ isLoaded: true, stored: { int: 0 }, outside: { int: 1 } });
  });

  it(
    'has the same result for generated saves of several columns',
    async () => {
      const generated = Array.from({ length: SAVES }, (_, i) => generateSave(types, `save ${dialect} ${i}`));
      expect(await expectSame(...generated)).toBeGreaterThan(SAVES / 10);
    },
    90_000 + SAVES * 200,
  );
}

function moreSavesOf(name: string, { aliases }: ColumnType): Save[] {
  const [one, other, none] = [{ [name]: 0 }, { [name]: 1 }, { [name]: null }] as [Values, Values, Values];
  return [
    { isLoaded: true, stored: one, assigned: other },
    { isLoaded: true, stored: other, outside: one, literals: PAID },
    { isLoaded: true, stored: one, outside: none, literals: PAID },
    { isLoaded: false, stored: other, assigned: one, literals: PAID },
    { isLoaded: false, stored: none, assigned: none, literals: PAID },
    ...aliases.flatMap((alias) =>
      [true, false].map((isLoaded) => ({ isLoaded, stored: one, literals: { [name]: alias } })),
    ),
  ];
}

function generateSave(types: Readonly<Record<string, ColumnType>>, seed: string): Save {
  const random = seededRandom(seed);
  const some = (names: readonly string[], chance: (name: string) => number): Values =>
    Object.fromEntries(
      names
        .filter((name) => random() < chance(name))
        .map((name) => [name, ([0, 1, null] as const)[Math.floor(random() * 3)] as 0 | 1 | null]),
    );
  const stored = some(Object.keys(types), (name) => (types[name]?.isListed ? 0.2 : 0.01));
  const outside = some(Object.keys(stored), () => 0.1);
  return {
    stored,
    isLoaded: random() < 0.7,
    outside: random() < 0.05 ? 'delete' : Object.keys(outside).length > 0 ? outside : undefined,
    assigned: some(Object.keys(stored), () => 0.4),
    literals: random() < 0.5 ? PAID : undefined,
  };
}

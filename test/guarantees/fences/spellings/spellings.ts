// The columns that accept two spellings of one id, on each database.
import type { ColumnOptions } from 'typeorm';

import type { DatabaseKind, TestDatabase } from '../../../support/databases.js';
import type { Owner } from '../../../support/owners.js';

export interface Spelling {
  readonly name: string;
  readonly on: readonly DatabaseKind[];
  readonly column: ColumnOptions;
  /** The id of the nth row, as it is stored. */
  readonly stored: (n: number) => string | number;
  readonly typed: (stored: string) => string;
  /** Why both name one row: the collation equates them, the type rewrites one, or only a comparison converts it. */
  readonly cause: 'collation' | 'type' | 'comparison';
  /** True if the lock of the typed spelling is rejected. */
  readonly isInteger?: boolean;
}

const MYSQL = ['mariadb', 'mysql'] as const;
const ALL = ['sqlite', 'postgres', ...MYSQL] as const;
const AS_NUMBER = { from: (stored: string | null) => stored && Number(stored), to: (id: unknown) => id };

const code = (n: number) => `CAFE-${n}`;
const uuid = (n: number) => `5d41402a-bc4b-4a76-b971-${n.toString(16).padStart(12, '0')}`;

const TYPED = {
  'lower case': (id: string) => id.toLowerCase(),
  'an accent': (id: string) => id.replace('E', 'É'),
  'a trailing space': (id: string) => `${id} `,
  padding: (id: string) => id.padEnd(10),
  'no dashes': (id: string) => id.replaceAll('-', ''),
  braces: (id: string) => `{${id}}`,
  'a leading zero': (id: string) => `0${id}`,
  'a plus sign': (id: string) => `+${id}`,
  'an exponent': (id: string) => `${id}e0`,
  'a fraction': (id: string) => `${id}.3`,
  'a suffix': (id: string) => `${id}th`,
};

function cross(
  on: Spelling['on'],
  columns: readonly ColumnOptions[],
  ways: readonly (keyof typeof TYPED)[],
  facts: Pick<Spelling, 'stored' | 'cause' | 'isInteger'>,
): Spelling[] {
  return columns.flatMap((column) => {
    const type = [column.type, column.collation, column.transformer && 'transformed']
      .filter(Boolean)
      .join(' ');
    return ways.map((way) => ({ name: `${type} with ${way}`, on, column, typed: TYPED[way], ...facts }));
  });
}

const integer = { stored: Number, cause: 'type', isInteger: true } as const;
const collated = { stored: code, cause: 'collation' } as const;
const varchar = (collation?: string): ColumnOptions => ({ type: 'varchar', collation });
const members = Array.from({ length: 120 }, (_, n) => code(n));

export const SPELLINGS: readonly Spelling[] = [
  ...cross(['sqlite'], [varchar('NOCASE')], ['lower case'], collated),
  ...cross(['sqlite'], [varchar('RTRIM')], ['a trailing space'], collated),
  ...cross(['postgres'], [{ type: 'citext' }], ['lower case'], collated),
  ...cross(['postgres'], [varchar('base_letters')], ['lower case', 'an accent'], collated),
  ...cross(MYSQL, [varchar()], ['lower case', 'an accent'], collated),
  ...cross(MYSQL, [varchar('utf8mb4_bin')], ['a trailing space'], collated),
  ...cross(['postgres', 'mariadb'], [{ type: 'uuid' }], ['no dashes'], { stored: uuid, cause: 'type' }),
  ...cross(['postgres'], [{ type: 'uuid' }], ['braces'], { stored: uuid, cause: 'type' }),
  ...cross(['postgres'], [{ type: 'char', length: 8 }], ['padding'], {
    stored: (n) => code(100 + n),
    cause: 'type',
  }),
  ...cross(MYSQL, [{ type: 'char', length: 10, collation: 'utf8mb4_bin' }], ['padding'], {
    stored: code,
    cause: 'type',
  }),
  ...cross(MYSQL, [{ type: 'enum', enum: members }], ['lower case'], { stored: code, cause: 'type' }),
  ...cross(ALL, [{ type: 'int' }], ['a leading zero', 'a plus sign'], integer),
  ...cross(['sqlite', ...MYSQL], [{ type: 'int' }], ['an exponent'], integer),
  ...cross(['postgres'], [{ type: 'bigint', transformer: AS_NUMBER }], ['a leading zero'], integer),
  ...cross(MYSQL, [{ type: 'int' }], ['a fraction'], { stored: Number, cause: 'type' }),
  ...cross(MYSQL, [{ type: 'int' }], ['a suffix'], { stored: Number, cause: 'comparison' }),
];

/** A text column that ignores case. */
export const ignoringCase = (kind: DatabaseKind) => SPELLINGS.find(({ on }) => on.includes(kind))!.column;

/** Creates the type and the collation that PostgreSQL lacks. */
export async function withCollations(database: TestDatabase): Promise<TestDatabase> {
  if (database.dialect !== 'postgres') return database;
  const admin = await database.connect();
  await admin.query(`CREATE EXTENSION citext;
    CREATE COLLATION base_letters (provider = icu, locale = '@colStrength=primary', deterministic = false)`);
  await admin.destroy();
  return database;
}

/** Leaves the spellings to the guard alone, as for a key without a fenced child, or on a replica of 1.7. */
export function withoutSecondKeys(owner: Owner): Owner {
  const { fences } = owner.locks;
  const checkKey = fences.checkKey.bind(fences);
  fences.checkKey = (...args) => (checkKey(...args), []);
  return owner;
}

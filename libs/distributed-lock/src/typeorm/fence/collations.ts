// Says which differences between two texts the collation of a key column ignores. The guard's self-test reads that from
// the catalog, and the second keys of its locks follow it.
import type { DataSource } from 'typeorm';

import { type Dialect, textLiteral } from '../../sql/index.js';
import type { ColumnMetadata, FencedEntity } from './fenced-entities.js';
import { isMysqlTable, mysqlText, postgresRelation } from './token-storage.js';

const TEXT_TYPE = /char|text|string/;
const IGNORES_CASE = /_ci$|^nocase$|^citext$|^icu/i;
/** The collations of a language are left out, because each treats some accented letters as letters of their own. */
const IGNORES_ACCENTS =
  /_(?:general|unicode|unicode_520)(?:_nopad)?_ci$|mb\d_(?:0900|uca1400)(?:_nopad)?_ai_|^icu level 1$/;
const KEEPS_SPACES = /_0900_|_nopad_|^binary$/;
const ACCENTS = /(?<=\p{Script=Latin})\p{M}+/gu;
/** The usual default on MySQL and MariaDB, as far as all their versions agree. */
const MYSQL_DEFAULT = 'utf8mb4_0900_ai_ci';

/** For a column without a collation. */
const BINARY = 'binary';

const collations = new WeakMap<ColumnMetadata, string>();

/** One text for all that the column's collation treats as equal to `text`. */
export function folded(dialect: Dialect, column: ColumnMetadata, text: string): string {
  if (!isText(column)) return text;
  const collation = collations.get(column) ?? declaredCollation(dialect, column);
  if (IGNORES_CASE.test(collation)) text = text.toLowerCase();
  if (IGNORES_ACCENTS.test(collation)) text = text.normalize('NFD').replace(ACCENTS, '').normalize('NFC');
  const ignoresSpaces = dialect === 'mysql' ? !KEEPS_SPACES.test(collation) : /^rtrim$/i.test(collation);
  return ignoresSpaces ? text.replace(/(?<=[^ ]) +$/, '') : text;
}

/** Takes one round trip, and none without a child that has a text column in its key. */
export async function readCollations(
  dataSource: DataSource,
  dialect: Dialect,
  entities: readonly FencedEntity[],
): Promise<void> {
  const columns = entities.flatMap((entity) => (entity.isChild ? entity.keyColumns.filter(isText) : []));
  if (columns.length === 0 || dialect === 'sqlite') return;
  const selects = columns.map((column, i) => `SELECT ${i} AS position, ${collationQuery(dialect, column)}`);
  const rows = await dataSource.query<{ position: number | string; name: string | null }[]>(
    selects.join(' UNION ALL '),
  );
  for (const { position, name } of rows)
    collations.set(columns[Number(position)] as ColumnMetadata, name ?? BINARY);
}

function collationQuery(dialect: Dialect, { entityMetadata, databaseName: column }: ColumnMetadata): string {
  const { database, schema, tableName: table } = entityMetadata;
  if (dialect === 'mysql')
    return `COLLATION_NAME AS name FROM information_schema.COLUMNS
      WHERE ${isMysqlTable({ schema: database, table, column })} AND COLUMN_NAME = ${mysqlText(column)}`;
  // The column with the ICU locale has had three names, so this searches the whole row.
  return `CASE WHEN c.collisdeterministic IS NOT FALSE THEN CAST(t.typname AS text)
    WHEN CAST(c AS text) ~* 'level1|primary' THEN 'icu level 1' ELSE 'icu' END AS name
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_collation c ON c.oid = a.attcollation
    WHERE a.attrelid = ${postgresRelation({ schema, table, column })} AND a.attname = ${textLiteral('postgres', column)}`;
}

/** It counts until the catalog has been read, and for a table that does not exist by then. */
function declaredCollation(dialect: Dialect, { type, collation }: ColumnMetadata): string {
  if (dialect === 'postgres') return type === 'citext' ? type : BINARY;
  return collation ?? (dialect === 'mysql' ? MYSQL_DEFAULT : BINARY);
}

function isText({ type }: ColumnMetadata): boolean {
  return type === String || (typeof type === 'string' && TEXT_TYPE.test(type));
}

// The column types of saved-columns-suite.ts. Each has two values that a careless comparison would confuse.
import type { ColumnOptions } from 'typeorm';

export interface ColumnType {
  readonly options: ColumnOptions;
  /** As SQL. */
  readonly values: readonly [string, string];
  /** Whether a loaded row with such a value is saved with one statement. */
  readonly isListed: boolean;
  /** Other spellings of the first value, which an application may assign. */
  readonly aliases: readonly unknown[];
}

type Type = ColumnOptions['type'] | ColumnOptions;

const define =
  (isListed: boolean) =>
  (type: Type, one: string, other: string, ...aliases: unknown[]): ColumnType => ({
    options: typeof type === 'object' ? type : { type },
    values: [one, other],
    isListed,
    aliases,
  });
const [listed, unlisted] = [define(true), define(false)];

const UUID = 'abcdef00-0000-4000-8000-00000000000';
const cents = {
  from: (text: string | null) => (text === null ? null : Math.round(Number(text) * 100)),
  to: (value?: number | null) => (typeof value === 'number' ? (value / 100).toFixed(2) : value),
};

const COMMON = {
  int: listed(Number, '0', '-1', '0', false),
  smallint: listed('smallint', '7', '8', '7'),
  bigint: listed('bigint', '9007199254740992', '9007199254740993', 2 ** 53, '09007199254740992'),
  decimal: listed({ type: 'decimal', precision: 30, scale: 20 }, '1.5', '1.50000000000000000001', 1.5, '1.5'),
  boolean: listed(Boolean, 'true', 'false', 1),
  letterCase: listed(String, "'paid'", "'PAID'"),
  accent: listed('text', "'resume'", "'résumé'"),
  padding: listed('varchar', "''", "' '"),
  surrogate: listed('varchar', "'\ufffd'", "'😀'", '\ud800'),
  char: listed({ type: 'char', length: 4 }, "'ab'", "'AB'", 'ab', 'ab '),
  enum: listed({ type: 'enum', enum: ['open', 'closed'] }, "'open'", "'closed'", 'missing'),
  simpleEnum: listed({ type: 'simple-enum', enum: ['undefined', 'null'] }, "'undefined'", "'null'"),
  date: listed('date', "'2024-02-29'", "'2024-03-01'", new Date(2024, 1, 29, 12), '2024-2-29'),
  milliseconds: listed(
    { type: Date, precision: 6 },
    "'2024-01-01 10:00:00.029'",
    "'2024-01-01 10:00:00.028999'",
  ),
  microseconds: listed(
    { type: 'timestamp', precision: 6 },
    "'2024-01-01 10:00:00.001999'",
    "'2024-01-01 10:00:00.001001'",
    '2024-01-01 10:00:00.001',
  ),
  readOnly: listed({ type: 'int', update: false }, '1', '2'),
  numericEnum: unlisted({ type: 'enum', enum: [1, 2] }, "'1'", "'2'", '1'),
  time: unlisted('time', "'10:00:00'", "'10:00:01'", '10:00'),
  json: unlisted('json', `'{"a": 1}'`, `'{"a": "1"}'`),
  jsonNull: unlisted('json', "'[]'", "'null'"),
  simpleJson: unlisted('simple-json', `'{"a":1,"b":2}'`, `'{"b":2,"a":1}'`),
  simpleArray: unlisted('simple-array', "'a,b'", "'a,B'", 'a,b'),
  transformed: unlisted({ type: 'decimal', precision: 9, scale: 3, transformer: cents }, '1.501', '1.502'),
  hidden: unlisted({ type: 'int', select: false }, '1', '2'),
};

const POSTGRES = {
  uuid: listed('uuid', `'${UUID}1'`, `'${UUID}2'`, `${UUID}1`.toUpperCase()),
  scale: listed('numeric', '1.5', '1.50'),
  citext: listed('citext', "'paid'", "'PAID'"),
  real: listed('real', '0.1', '0.10000001', Math.fround(0.1)),
  double: listed('double precision', '1e-7', "'NaN'", '1e-7'),
  zero: listed('double precision', '0', "'-0'"),
  zoned: listed('timestamptz', "'2024-01-01 10:00+00'", "'2024-01-01 10:00+01'", '2024-01-01T10:00:00.000Z'),
  infinity: listed('timestamptz', "'1850-01-01 10:00+00'", "'infinity'"),
  jsonb: unlisted('jsonb', `'{"a": 1.0}'`, `'{"a": 2}'`),
  bytes: unlisted('bytea', "'\\x00'", "'\\x0000'"),
  array: unlisted({ type: 'int', array: true }, "'{1,2}'", "'{2,1}'"),
  interval: unlisted('interval', "'1 day'", "'24 hours'"),
  timetz: unlisted('timetz', "'10:00+00'", "'11:00+01'"),
  money: unlisted('money', '1', '2'),
  bit: unlisted('bit varying', "'1'", "'10'"),
  inet: unlisted('inet', "'10.0.0.1'", "'10.0.0.1/8'"),
  macaddr: unlisted('macaddr', "'08:00:2b:01:02:03'", "'08:00:2b:01:02:04'"),
  range: unlisted('int4range', "'[1,3)'", "'[1,3]'"),
  point: unlisted('point', "'(1,2)'", "'(2,1)'"),
  tsvector: unlisted('tsvector', "'a b'", "'a c'"),
  hstore: unlisted({ type: 'hstore', hstoreType: 'object' }, "'a=>1'", "'a=>2'"),
};

const MYSQL = {
  tinyint: listed('tinyint', '1', '2', true),
  mediumint: listed({ type: 'mediumint', unsigned: true }, '1', '2'),
  truthy: listed('boolean', '1', '2'),
  latin1: listed({ type: 'varchar', charset: 'latin1' }, "'é'", "'e'"),
  longtext: listed('longtext', "'a'", "'a '"),
  float: unlisted('float', '0.1', '0.10000001'),
  double: unlisted('double', '0.1', '0.10000000000000002'),
  bytes: unlisted({ type: 'varbinary', length: 4 }, "x'00'", "x'0000'"),
  blob: unlisted('blob', "'a'", "'A'"),
  bit: unlisted('bit', '0', '1'),
  year: unlisted('year', '2024', '2025'),
  set: unlisted({ type: 'set', enum: ['a', 'b'] }, "'a'", "'a,b'"),
  point: unlisted('point', 'POINT(1, 2)', 'POINT(2, 1)'),
};

/** By property name. */
export function columnTypesOf(dialect: string): Readonly<Record<string, ColumnType>> {
  return { ...COMMON, ...(dialect === 'postgres' ? POSTGRES : MYSQL) };
}

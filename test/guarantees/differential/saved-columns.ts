// Saves one row with and without the guard, on a table with every column type, for saved-columns-suite.ts.
import { inspect } from 'node:util';

import { Column, Entity, type ObjectLiteral, PrimaryColumn, VersionColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import type { TestDatabase } from '../../support/databases.js';
import { type Owner, Owners } from '../../support/owners.js';
import { SentStatements } from '../../support/sent-statements.js';
import { type ColumnType, columnTypesOf } from './column-types.js';
import { describeError } from './run-program.js';

/** By column: the index of one of its values, or NULL. */
export type Values = Readonly<Record<string, 0 | 1 | null>>;

export interface Save {
  /** The row at the start. These are the columns that the application loads. */
  readonly stored: Values;
  /** False: it saves a plain object with the id and `assigned`. */
  readonly isLoaded: boolean;
  /** What another connection does between the load and the save. */
  readonly outside?: Values | 'delete';
  readonly assigned?: Values;
  /** Assigned as they are. */
  readonly literals?: ObjectLiteral;
}

export interface SaveTrace {
  /** The object after `save()`, or the error. */
  readonly result: string;
  readonly rows: unknown;
  /** The write that took effect, with the columns that an UPDATE set. */
  readonly write: string | undefined;
}

type Row = ObjectLiteral;
const ID = 'a';

export class SavedColumns {
  /** How many saves with the guard were one statement. */
  singleStatements = 0;

  private constructor(
    private readonly owners: Owners,
    private readonly entity: new () => Row,
    private readonly plain: Owner,
    private readonly guarded: Owner,
    private readonly sent: SentStatements,
    /** The row with all first values and the row with all second ones, as TypeORM loads them. */
    private readonly loaded: Row[] = [],
  ) {}

  static async on(database: TestDatabase): Promise<SavedColumns> {
    const types = columnTypesOf(database.dialect);
    const entity = entityWith(types, database.dialect);
    const owners = await Owners.on(database, [entity]);
    const logger = new SentStatements();
    const source = { logger, legacySpatialSupport: false, installExtensions: false };
    const [plain, guarded] = [await owners.add({ plain: true }, source), await owners.add({}, source)];
    const saves = new SavedColumns(owners, entity, plain, guarded, logger);
    for (const index of [0, 1] as const) {
      const stored = Object.fromEntries(Object.keys(types).map((name) => [name, index]));
      await saves.#reset(stored);
      saves.loaded.push(await saves.#load(plain, stored));
    }
    return saves;
  }

  async compare(save: Save): Promise<{ readonly unguarded: SaveTrace; readonly guarded: SaveTrace }> {
    const unguarded = await this.#trace(this.plain, save);
    const guarded = await this.guarded.locks.withLock(`sample:${ID}`, { ttlMs: 600_000 }, () =>
      this.#trace(this.guarded, save),
    );
    return { unguarded, guarded };
  }

  stop(): Promise<void> {
    return this.owners.stop();
  }

  async #trace(
    owner: Owner,
    { stored, isLoaded, outside, assigned = {}, literals }: Save,
  ): Promise<SaveTrace> {
    await this.#reset(stored);
    const row = isLoaded ? await this.#load(owner, stored) : { id: ID };
    if (outside) await this.#changeOutside(outside);
    for (const [name, index] of Object.entries(assigned))
      row[name] = index === null ? null : this.loaded[index]?.[name];
    Object.assign(row, literals);
    this.sent.take();
    const saving = owner.repository(this.entity).save(row);
    const result = await saving.then((saved) => describeRow(saved, row), describeError);
    const statements = this.sent.take();
    if (statements.length === 1 && statements[0]?.startsWith('UPDATE')) this.singleStatements++;
    return { result, rows: await this.#rows(Object.keys(stored)), write: effectiveWrite(statements) };
  }

  /** Only the columns of one save, so that the others do not decide its way. */
  #load(owner: Owner, stored: Values): Promise<Row> {
    const version = this.owners.database.dialect === 'postgres' ? ['version'] : [];
    const columns = ['id', 'paid', ...version, ...Object.keys(stored)].map((name) => `sample.${name}`);
    return owner.repository(this.entity).createQueryBuilder('sample').select(columns).getOneOrFail();
  }

  async #reset(stored: Values): Promise<void> {
    const pairs = this.#asSql(stored);
    const [names, values] = [0, 1].map((i) => pairs.map((pair) => `, ${pair[i]}`).join(''));
    await this.plain.dataSource.query('DELETE FROM sample');
    await this.plain.dataSource.query(`INSERT INTO sample (id${names}) VALUES ('${ID}'${values})`);
  }

  #changeOutside(change: Values | 'delete'): Promise<unknown> {
    if (change === 'delete') return this.plain.dataSource.query('DELETE FROM sample');
    const assignments = this.#asSql(change).map((pair) => pair.join(' = '));
    return this.plain.dataSource.query(`UPDATE sample SET ${assignments.join(', ')}`);
  }

  #asSql(values: Values): [name: string, value: string][] {
    const types = columnTypesOf(this.owners.database.dialect);
    return Object.entries(values).map(([name, index]) => [
      this.plain.dataSource.driver.escape(name),
      index === null ? 'NULL' : (types[name] as ColumnType).values[index],
    ]);
  }

  /** As text, which shows all digits. */
  #rows(columns: readonly string[]): Promise<unknown> {
    const { dataSource } = this.plain;
    const isPostgres = this.owners.database.dialect === 'postgres';
    const texts = ['id', 'paid', ...(isPostgres ? ['version'] : []), ...columns]
      .map((name) => dataSource.driver.escape(name))
      .map((name) => `${isPostgres ? `${name}::text` : `CONCAT(${name})`} AS ${name}`);
    return dataSource.query(`SELECT ${texts.join(', ')} FROM sample ORDER BY id`);
  }
}

function entityWith(types: Readonly<Record<string, ColumnType>>, dialect: string): new () => Row {
  @Entity()
  @FencedBy('sample:<id>')
  class Sample {
    @PrimaryColumn({ type: 'varchar', length: 20 })
    id!: string;

    @Column({ type: 'int', default: 0 })
    paid!: number;

    @LockTokenColumn()
    lockToken!: number;
  }
  for (const [name, { options }] of Object.entries(types))
    Column({ ...options, nullable: true })(Sample.prototype, name);
  // On MySQL, a version column keeps save() in its transaction.
  if (dialect === 'postgres') VersionColumn({ type: 'int', default: 1 })(Sample.prototype, 'version');
  return Sample;
}

function describeRow(saved: Row, given: Row): string {
  const values = Object.entries(saved).filter(([name]) => name !== 'lockToken');
  return inspect([saved === given, values.map(([name, value]) => `${name}: ${inspect(value)}`).join()], {
    maxStringLength: null,
  });
}

/** An UPDATE before the SELECT of `save()` has matched no row. */
function effectiveWrite(statements: readonly string[]): string | undefined {
  const select = statements.findIndex((sql) => sql.startsWith('SELECT'));
  const write = statements.slice(select + 1).find((sql) => /^(?:UPDATE|INSERT)/.test(sql));
  if (!write?.startsWith('UPDATE')) return write && 'INSERT';
  const assignments = write.replace(/.lockToken. = .*? END(?:, )?/s, '').split(' WHERE ')[0] ?? '';
  return `UPDATE ${[...assignments.matchAll(/["`](\w+)["`] = /g)].map(([, name]) => name).join()}`;
}

// Finds the writes of a statement that go to fenced tables. `StatementCheck` and `ReadOnlyGuard` use it.

import type { EntityMetadata } from 'typeorm';

import type { Dialect, SqlWrite, WriteVerb } from '../../../sql/index.js';
import type { FencedEntity, FencedJunction } from '../../fence/index.js';

/** A table whose rows a lock protects: that of a fenced entity, or a junction table. */
interface FencedTable {
  /** The entity whose lock it is. */
  readonly entity: FencedEntity;
  /** The table's name, as TypeORM spells it. */
  readonly tablePath: string;
  /** The table's name, as `writesOf()` spells it. */
  readonly names: readonly string[];
}

/** A write to a fenced table. */
export type FencedWrite = SqlWrite & Pick<FencedTable, 'entity' | 'tablePath'>;

export class FencedTables {
  readonly #tables: readonly FencedTable[];
  readonly #mention: RegExp;

  constructor(dialect: Dialect, entities: readonly FencedEntity[], junctions: readonly FencedJunction[]) {
    this.#tables = [
      ...entities.map((entity) => tableOf(dialect, entity, entity.metadata)),
      ...junctions.map(({ entity, metadata }) => tableOf(dialect, entity, metadata)),
    ];
    const names = this.#tables.map((table) => table.names.at(-1) as string);
    this.#mention = new RegExp(names.map(RegExp.escape).join('|') || '(?!)', 'i');
  }

  /** False if the statement certainly names none of the tables. It is cheaper than parsing the statement. */
  areMentionedIn(sql: string): boolean {
    return this.#mention.test(sql);
  }

  writtenBy(writes: readonly SqlWrite[]): readonly FencedWrite[] {
    return writes.flatMap((write) => {
      const fenced = this.#tables.find(({ names }) => endsAlike(write.table, names));
      return fenced ? [{ ...write, entity: fenced.entity, tablePath: fenced.tablePath }] : [];
    });
  }
}

/** Names a write in errors and events. */
export function pathOf(verb: WriteVerb, onConflict: boolean): string {
  return onConflict ? `${verb} with a conflict clause (upsert, orUpdate, orIgnore)` : `${verb} in SQL`;
}

function tableOf(dialect: Dialect, entity: FencedEntity, { tablePath }: EntityMetadata): FencedTable {
  const names = tablePath.split('.');
  return {
    entity,
    tablePath,
    names: dialect === 'postgres' ? names : names.map((name) => name.toLowerCase()),
  };
}

/** `invoice` and `billing.invoice` may be the same table: the session decides where a name without schema leads. */
function endsAlike(written: readonly string[], fenced: readonly string[]): boolean {
  const depth = Math.min(written.length, fenced.length);
  return depth > 0 && written.slice(-depth).join('\0') === fenced.slice(-depth).join('\0');
}

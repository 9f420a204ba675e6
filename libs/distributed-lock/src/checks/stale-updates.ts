// Keeps an owner whose lock is known to be lost from overwriting its successor, on TypeORM's entities without
// `@FencedBy`. While the lock is held, it only takes notes. See docs/adr/0075-stale-updates-of-plain-entities.md.

import { Inject, Injectable, type OnModuleInit } from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';

import { contextLeases, hasCode, type Lease, MethodLayer, wrapMethod } from '../core/index.js';
import { LockService } from '../locks/index.js';
import { isUnfenced } from '../fences/index.js';
import { dataSourcesOf } from './data-sources.js';
import { fencedEntityOf } from './unguarded-entities.js';
import { assignmentsOf, overwritesOthers } from './overwritten-rows.js';
import { SeenRows } from './seen-rows.js';
import {
  type Builder,
  type BuiltQuery,
  type Column,
  type DataSource,
  dataSourceOf,
  type Metadata,
  type Runner,
} from './typeorm-members.js';

/** Hooks into the application's DataSources at boot, or at the first lock if that comes earlier. */
@Injectable()
export class StaleUpdates implements OnModuleInit {
  readonly #install = (): void => {
    for (const { dataSource } of dataSourcesOf(this.modules)) watch(dataSource as unknown as DataSource);
  };

  constructor(
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(LockService) private readonly locks: LockService,
  ) {
    locks.fences.keyChecks.add(this.#install);
  }

  onModuleInit(): void {
    this.locks.fences.keyChecks.delete(this.#install);
    this.#install();
  }
}

const watched = new WeakSet<DataSource>();
const seenByLease = new WeakMap<Lease, SeenRows>();
const plainTables = new WeakMap<Metadata, boolean>();
/** The SQL of the update that a builder is about to send. Its changes are noted already. */
let notedSql: string | undefined;

function watch(dataSource: DataSource): void {
  if (watched.has(dataSource)) return;
  watched.add(dataSource);
  wrapMethod(dataSource, 'createQueryBuilder', (_, create, ...args) =>
    contextLeases().length > 0 ? selects.putOn(create(...args)) : create(...args),
  );
  wrapMethod(dataSource, 'createQueryRunner', (_, create, ...args) =>
    contextLeases().length > 0 ? runners.putOn(create(...args)) : create(...args),
  );
}

const selects: MethodLayer<Builder> = new MethodLayer<Builder>({
  clone: (_, clone: Builder['clone']) => selects.putOn(clone()),
  update: (_, update: Builder['update'], ...args: unknown[]) => updates.putOn(update(...args)),
  insert: (_, insert: Builder['insert']) => inserts.putOn(insert()),
  // After the loss, such a read may be a careful second look at the row.
  getRawMany: (builder, load: Builder['getRawMany']) => {
    const tables = builder.expressionMap.aliases.filter(isPlain).map(({ metadata }) => metadata);
    for (const lease of lostLeases())
      seenByLease.get(lease)?.forget(({ table }) => tables.some((one) => one === table));
    return load();
  },
  executeEntitiesAndRawResults: (builder, load: Builder['executeEntitiesAndRawResults'], runner: Runner) => {
    const aliases = builder.expressionMap.aliases.filter(isPlain);
    if (aliases.length === 0 || isReloadOfSave(builder)) return load(runner);
    return load(runner).then((loaded) => {
      for (const lease of leasesAtWork()) {
        const seen = seenByLease.getOrInsertComputed(lease, () => new SeenRows());
        for (const { name, metadata } of aliases)
          seen.noteRead({
            table: metadata,
            prefix: `${name}_`,
            rows: loaded.raw,
            isInTransaction: runner.isTransactionActive,
          });
      }
      return loaded;
    });
  },
});

const updates: MethodLayer<Builder> = new MethodLayer<Builder>({
  clone: (_, clone: Builder['clone']) => updates.putOn(clone()),
  execute: executeUnlessStale,
  getQueryAndParameters: (builder, build: () => BuiltQuery) => {
    const built = build();
    noteUpdate(builder);
    [notedSql] = built;
    return built;
  },
});

const inserts: MethodLayer<Builder> = new MethodLayer<Builder>({
  clone: (_, clone: Builder['clone']) => inserts.putOn(clone()),
  execute: (builder, execute: Builder['execute']) =>
    builder.expressionMap.onUpdate ? executeUnlessStale(builder, execute) : execute(),
});

const runners = new MethodLayer<Runner>({
  query: (_, query: (...args: unknown[]) => Promise<unknown>, sql: unknown, ...rest: unknown[]) => {
    if (sql === notedSql) notedSql = undefined;
    else noteOtherStatement(String(sql));
    return query(sql, ...rest);
  },
});

function executeUnlessStale(builder: Builder, execute: Builder['execute']): Promise<unknown> {
  const { mainAlias } = builder.expressionMap;
  if (!mainAlias || !isPlain(mainAlias)) return execute();
  const lost = lostLeases();
  if (lost.length === 0 || isUnfenced()) return execute();
  return rejectOverwrite(builder, mainAlias.metadata, lost).then(() => execute());
}

/** @throws {LeaseLostError} */
async function rejectOverwrite(builder: Builder, table: Metadata, lost: readonly Lease[]): Promise<void> {
  for (const lease of lost)
    if (await overwritesOthers(builder, table, seenByLease.get(lease) as SeenRows)) lease.assertHeld();
}

function lostLeases(): readonly Lease[] {
  return leasesAtWork().filter((lease) => seenByLease.has(lease) && isLost(lease));
}

/** It reads the clock, because no timer has fired yet in a process that has just resumed. */
function isLost({ hold }: Lease): boolean {
  try {
    hold.assertHeld();
    return false;
  } catch (error) {
    return hasCode(error, 'LEASE_LOST');
  }
}

function noteUpdate(builder: Builder): void {
  const { mainAlias, valuesSet } = builder.expressionMap;
  if (!mainAlias || !valuesSet || !isPlain(mainAlias)) return;
  const { metadata } = mainAlias;
  const { driver } = dataSourceOf(builder);
  for (const seen of seenHere())
    for (const [column, value] of assignmentsOf(metadata, valuesSet)) {
      // A transformer may give another result each time, as with encryption.
      const isKnown = !column.transformer && isStoredAsGiven(column, value);
      const stored = isKnown ? driver.preparePersistentValue(value, column) : undefined;
      seen.noteWrite(metadata, column.databaseName, stored);
    }
}

const TEXT_TYPE = /^(?:n?varchar|character varying|(?:tiny|medium|long)?text|(?:simple-)?enum)$/;
const DECIMAL_TYPE = /^(?:decimal|numeric)$/;
const DECIMAL = /^-?(?:0|[1-9]\d{0,9})(?:\.(\d+))?$/;

function isStoredAsGiven({ type, scale = 0 }: Column, value: unknown): boolean {
  if (DECIMAL_TYPE.test(String(type))) {
    const [isDecimal, fraction = ''] = DECIMAL.exec(String(value)) ?? [];
    return value === null || (isDecimal !== undefined && fraction.length <= scale);
  }
  if (typeof value === 'string') return type === String || TEXT_TYPE.test(String(type));
  return value === null || typeof value === 'boolean' || Number.isSafeInteger(value);
}

const CHANGES_NO_ROW =
  /^\s*(?:select\b(?=[^]*\bfrom\b)|insert into\b(?![^]*\bupdate\b)|(?:begin|start|commit|rollback|savepoint|release|set|show)\b)/i;
const ROLLS_BACK = /^\s*rollback\b/i;
const CALLS_ROUTINE = /^\s*(?:select|call|do|exec)/i;

/** A wrong guess here only keeps or drops notes, so at worst a write after the loss is rejected, or is not checked. */
function noteOtherStatement(sql: string): void {
  const notes = seenHere();
  if (notes.length === 0) return;
  if (ROLLS_BACK.test(sql)) for (const seen of notes) seen.forget(({ isInTransaction }) => isInTransaction);
  if (CHANGES_NO_ROW.test(sql)) return;
  const words = new Set(sql.toLowerCase().split(/[^\p{L}\p{N}_$-]+/u));
  const isRoutine = CALLS_ROUTINE.test(sql);
  for (const seen of notes) seen.forget(({ table }) => isRoutine || words.has(table.tableName.toLowerCase()));
}

function seenHere(): readonly SeenRows[] {
  return leasesAtWork().flatMap((lease) => seenByLease.get(lease) ?? []);
}

function leasesAtWork(): readonly Lease[] {
  return contextLeases().filter(({ over }) => !over);
}

function isPlain(alias: { readonly hasMetadata: boolean; readonly metadata: Metadata }): boolean {
  return alias.hasMetadata && plainTables.getOrInsertComputed(alias.metadata, (one) => !fencedEntityOf(one));
}

/** `save()` loads its rows again to find the changed columns. The application does not see that read. */
function isReloadOfSave({ findOptions }: Builder): boolean {
  return findOptions?.withDeleted === true && findOptions.loadRelationIds?.disableMixedMap === true;
}

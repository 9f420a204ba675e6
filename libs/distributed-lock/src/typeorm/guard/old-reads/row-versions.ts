// Adds the token of each fenced row to the queries that run under its lock, and hides it from their results. The token
// shows which owner's version of the row a query has seen. `OldReads` compares it with the version that a write finds.

import type { DataSource, EntityMetadata, ObjectLiteral, QueryRunner } from 'typeorm';

import {
  contextLeases,
  isCustomized,
  type Lease,
  matchKey,
  nextSequenceNumber,
  whenSettled,
} from '../../../core/index.js';
import type { Dialect } from '../../../sql/index.js';
import { type FencedEntity, tokenStorageOf } from '../../fence/index.js';
import type { LoadedVersion } from '../calls/request-reads.js';
import { CURRENT_SCHEMA } from '../expression/guard-expression.js';
import { guardContext } from '../hooks/guard-context.js';
import { rowIdOf } from '../hooks/row-identity.js';
import type {
  BuiltQuery,
  LoadedRows,
  RawRows,
  ReadBuilder,
  SelectInterceptor,
} from '../hooks/typeorm-hooks.js';
import type { ReadTracker } from '../reads/read-tracker.js';
import { rawNameOf } from '../reads/snapshots.js';

/** A table of a query whose version is selected under the private name `rawName`. */
interface Source {
  readonly alias: string;
  readonly entity: FencedEntity;
  readonly rawName: string;
}

/** By {@link RowVersions.idOf}. */
type Versions = Map<string | undefined, LoadedVersion>;

/** Each operand of these must have the same columns. */
const SET_OPERATOR = /\b(?:UNION|INTERSECT|EXCEPT)\b/i;

/** PostgreSQL allows 1,664 columns. The rest is left for ids, and for those that ORDER BY and FOR UPDATE add. */
const MOST_COLUMNS = 1_600;

interface RunningQuery {
  /** A clone of its builder has the same object. The queries of subscribers and of relations have others. */
  readonly mainAlias: ReadBuilder['expressionMap']['mainAlias'];
  readonly versions: Versions;
  /** The versions of the entities that TypeORM has announced with `afterLoad`. */
  readonly announced: Set<LoadedVersion | undefined>;
  runner?: QueryRunner | undefined;
  /** Set while TypeORM sends the SELECT whose rows become its entities. */
  sending?: { readonly builder: ReadBuilder; readonly sources: readonly Source[] } | undefined;
}

const running = guardContext.slot<RunningQuery>();
const keyNames = new WeakMap<EntityMetadata, string>();

export class RowVersions implements SelectInterceptor {
  /** Keeps the equal rows of different DataSources apart. */
  readonly #source = nextSequenceNumber();
  /** Each entity with the table that it had when it was guarded. The application may point it at one without tokens. */
  readonly #guarded: ReadonlyMap<EntityMetadata, { entity: FencedEntity; tablePath: string }>;

  constructor(
    private readonly dataSource: DataSource,
    private readonly dialect: Exclude<Dialect, 'sqlite'>,
    entities: readonly FencedEntity[],
    private readonly tracker: ReadTracker,
  ) {
    this.#guarded = new Map(
      entities.map((entity) => [entity.metadata, { entity, tablePath: entity.metadata.tablePath }]),
    );
  }

  /** Runs a query that loads entities. While it runs under a lock, {@link of} knows their versions. */
  during(builder: ReadBuilder, load: () => Promise<LoadedRows>): Promise<LoadedRows> {
    if (contextLeases().length === 0) return load();
    const { mainAlias } = builder.expressionMap;
    const query: RunningQuery = { mainAlias, versions: new Map(), announced: new Set() };
    return whenSettled(running.run(query, load), () => this.#finish(query));
  }

  /** The version of a row that the running query has loaded. */
  of(entity: FencedEntity, row: object): LoadedVersion | undefined {
    const query = running.getStore();
    if (!query?.versions.size) return undefined;
    const version = query.versions.get(this.idOf(entity, row));
    query.announced.add(version);
    return version;
  }

  /** Two entities may map one table by different keys, so the id names its columns. */
  idOf(entity: FencedEntity, row: object): string | undefined {
    const id = rowIdOf(entity, row);
    return id && `${this.#source} ${keyNames.getOrInsertComputed(entity.metadata, keyNamesOf)} ${id}`;
  }

  /** The rows keep no trace of the added columns. */
  send(builder: ReadBuilder, runner: QueryRunner, send: () => Promise<RawRows>): Promise<RawRows> {
    const query = running.getStore();
    if (!query || query.mainAlias !== builder.expressionMap.mainAlias) return send();
    const sources = acceptsColumns(builder) ? this.#sourcesOf(builder) : [];
    if (sources.length === 0) return send();
    if (this.dialect === 'postgres' && columnCountOf(builder) + sources.length > MOST_COLUMNS) return send();
    query.runner = runner;
    query.sending = { builder, sources };
    return send().then((rows) => {
      query.sending = undefined;
      for (const source of sources) this.#take(source, rows, query.versions);
      return rows;
    });
  }

  /** The builder has the added columns only for this moment, because the application may use it for other queries. */
  build(builder: ReadBuilder, build: () => BuiltQuery): BuiltQuery {
    const sending = running.getStore()?.sending;
    if (sending?.builder !== builder) return build();
    const { expressionMap } = builder;
    const added: typeof expressionMap.selects = sending.sources.map((source) => ({
      selection: this.#versionIn(source),
      aliasName: source.rawName,
    }));
    expressionMap.selects = [...expressionMap.selects, ...added];
    try {
      return build();
    } finally {
      expressionMap.selects = expressionMap.selects.filter((one) => !added.includes(one));
    }
  }

  /** An entity may lack its id, and TypeORM does not announce one that a join maps to another property than a relation. */
  #finish(query: RunningQuery): void {
    const { versions, announced, runner } = query;
    for (const version of versions.values())
      if (!announced.has(version)) this.tracker.loadedWithoutObject(version, runner as QueryRunner);
    // A pooled connection may keep this async context.
    versions.clear();
    announced.clear();
    query.runner = undefined;
  }

  #sourcesOf({ expressionMap: { mainAlias, joinAttributes, selects } }: ReadBuilder): readonly Source[] {
    // `mapAsEntity` gives a subquery the metadata of a table.
    const aliases = [mainAlias, ...joinAttributes.flatMap((join) => (join.mapAsEntity ? [] : join.alias))];
    return aliases.flatMap((alias, index) => {
      const guarded = alias?.hasMetadata && !alias.subQuery ? this.#guarded.get(alias.metadata) : undefined;
      if (!alias || !guarded || !contextLeases().some((lease) => mayProtect(lease, guarded.entity)))
        return [];
      const { entity } = guarded;
      const { tablePath, columns } = entity.metadata;
      if (tablePath !== guarded.tablePath || (alias.tablePath ?? tablePath) !== tablePath) return [];
      if (tokenStorageOf(entity)?.hidesVersions) return [];
      const isLoaded = selects.some(
        ({ selection }) =>
          selection === alias.name ||
          columns.some(({ propertyPath }) => selection === `${alias.name}.${propertyPath}`),
      );
      // A wrapper that converts the names of columns, as to camelCase, leaves this one as it is.
      return isLoaded ? { alias: alias.name, entity, rawName: `lockversion${index}` } : [];
    });
  }

  /** The token and the schema, with a space between them. */
  #versionIn({ alias, entity }: Source): string {
    const { driver } = this.dataSource;
    const token = `${driver.escape(alias)}.${driver.escape(entity.tokenColumn.databaseName)}`;
    return `CONCAT(${token}, ' ', ${CURRENT_SCHEMA[this.dialect]})`;
  }

  /** Moves the versions of one table from the raw rows to `versions`. */
  #take({ alias, entity, rawName }: Source, rows: RawRows, versions: Versions): void {
    const { driver } = this.dataSource;
    const primaryKey = entity.metadata.primaryColumns.map(
      (column) => [column, rawNameOf(driver, `${alias}_${column.databaseName}`)] as const,
    );
    for (const raw of rows) {
      const text: unknown = raw[rawName];
      Reflect.deleteProperty(raw, rawName);
      // An outer join may have found no row, and an id's transformer does not expect a missing value.
      if (typeof text !== 'string' || primaryKey.some(([, name]) => raw[name] == null)) continue;
      const row: ObjectLiteral = {};
      for (const [column, name] of primaryKey)
        column.setEntityValue(row, driver.prepareHydratedValue(raw[name], column));
      const [id, token] = [this.idOf(entity, row), parseInt(text, 10)];
      // Two rows share an id if it is a time, and theirs differ by less than a millisecond.
      if (id && token > (versions.get(id)?.token ?? -1))
        versions.set(id, { of: id, token, schema: text.slice(text.indexOf(' ') + 1) });
    }
  }
}

function keyNamesOf({ primaryColumns }: EntityMetadata): string {
  return primaryColumns.map(({ databaseName }) => databaseName).join();
}

/** After its release, a lock no longer keeps the query out of TypeORM's cache, which would store the added column. */
function mayProtect({ key, state }: Lease, { template }: FencedEntity): boolean {
  return state.kind !== 'released' && matchKey(template, key) !== null;
}

/** An estimate. Each comma in the application's own SQL counts as a further column. */
function columnCountOf({ expressionMap: { selects, aliases } }: ReadBuilder): number {
  let count = 0;
  for (const { selection } of selects) {
    const alias = aliases.find(({ name, hasMetadata }) => hasMetadata && name === selection);
    count += alias ? alias.metadata.columns.length : selection.split(',').length;
  }
  return count;
}

/**
 * False if another column could change the result of the query, or make it invalid. A common table expression or a
 * replaced method that builds the SQL may also read another source than the entity's table.
 */
function acceptsColumns(builder: ReadBuilder): boolean {
  // TypeORM 0.3.0 has no common table expressions.
  const { selectDistinct, groupBys, havings, commonTableExpressions = [], wheres } = builder.expressionMap;
  return (
    !selectDistinct &&
    groupBys.length + havings.length + commonTableExpressions.length === 0 &&
    !wheres.some(({ condition }) => typeof condition === 'string' && SET_OPERATOR.test(condition)) &&
    !isCustomized(builder, 'getQuery') &&
    !isCustomized(builder, 'getQueryAndParameters')
  );
}

// The members of TypeORM that stale-updates.ts uses. The main entry point cannot import that package.

import type { RawRow, Table } from './seen-rows.js';

export type BuiltQuery = [sql: string, parameters: unknown[]];
type Values = Record<string, unknown>;

export interface Column {
  readonly databaseName: string;
  readonly type: unknown;
  readonly scale?: number;
  readonly isVersion: boolean;
  readonly isUpdateDate: boolean;
  readonly transformer?: unknown;
  getEntityValue(values: object): unknown;
}

export interface Metadata extends Table {
  readonly name: string;
  readonly target: unknown;
  readonly columns: readonly Column[];
}

export interface Runner {
  readonly isTransactionActive: boolean;
  query(sql: string, parameters?: unknown[]): Promise<unknown>;
  release(): Promise<void>;
}

export interface DataSource {
  readonly options: { readonly type: string };
  readonly driver: {
    escape(name: string): string;
    preparePersistentValue(value: unknown, column: Column): unknown;
    /** TypeORM 0.3 needs the third argument. */
    escapeQueryWithParameters(sql: string, parameters: Values, nativeParameters: Values): BuiltQuery;
  };
  createQueryBuilder(...args: unknown[]): Builder;
  createQueryRunner(mode?: 'master'): Runner;
}

interface Alias {
  readonly name: string;
  readonly hasMetadata: boolean;
  readonly metadata: Metadata;
}

/** A query builder of any kind. Each method exists only on some kinds. */
export interface Builder {
  /** TypeORM 0.3 names it `connection`. */
  readonly dataSource?: DataSource;
  readonly connection: DataSource;
  readonly queryRunner?: Runner;
  readonly findOptions?: {
    readonly withDeleted?: boolean;
    readonly loadRelationIds?: { readonly disableMixedMap?: boolean };
  };
  readonly expressionMap: {
    readonly aliases: readonly Alias[];
    readonly mainAlias?: Alias;
    readonly valuesSet?: Values | Values[];
    readonly onUpdate?: {
      readonly overwrite?: unknown;
      readonly conflict?: unknown;
      readonly overwriteCondition?: unknown;
    };
    readonly commonTableExpressions?: readonly unknown[];
  };
  clone(): Builder;
  update(...args: unknown[]): Builder;
  insert(): Builder;
  execute(): Promise<unknown>;
  executeEntitiesAndRawResults(runner: Runner): Promise<{ readonly raw: readonly RawRow[] }>;
  getRawMany(): Promise<unknown>;
  getQueryAndParameters(): BuiltQuery;
  getParameters(): Values;
  getTableName(tablePath: string): string;
  createWhereExpression(): string;
  replacePropertyNamesForTheWholeQuery(sql: string): string;
}

export function dataSourceOf(builder: Builder): DataSource {
  return builder.dataSource ?? builder.connection;
}

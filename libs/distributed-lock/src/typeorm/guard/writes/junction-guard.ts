// Guards the rows of many-to-many relations: they have no token column, so the fenced row that they belong to is
// stamped first. TypeORM calls it as a subscriber, and the query builder hooks call it for inserts and `relation()`.

import type {
  EntityMetadata,
  EntitySubscriberInterface,
  ObjectLiteral,
  QueryRunner,
  RemoveEvent,
} from 'typeorm';

import type { FencedJunction } from '../../fence/index.js';
import { currentPersistCall, isUnfenced, runPersistCall, type Stamp } from '../calls/call-context.js';
import { WriteCall, type WriteStatement } from '../calls/write-call.js';
import { rowIdOf } from '../hooks/row-identity.js';
import type { RelationBuilder } from '../hooks/typeorm-hooks.js';
import { newPersistCall } from './entity-managers.js';
import type { GuardDependencies } from './guard-dependencies.js';
import type { RowStamps } from './row-stamps.js';
import type { WriteAccess } from './write-access.js';

export class JunctionGuard implements EntitySubscriberInterface {
  readonly #junctions: ReadonlyMap<EntityMetadata | undefined, FencedJunction>;

  constructor(
    private readonly shared: GuardDependencies,
    private readonly stamps: RowStamps,
    private readonly access: WriteAccess,
  ) {
    this.#junctions = new Map(shared.junctions.map((junction) => [junction.metadata, junction]));
  }

  protects(metadata: EntityMetadata): boolean {
    return this.#junctions.has(metadata);
  }

  /** TypeORM notifies subscribers when it removes junction rows, but not when it inserts them. */
  beforeInsertStatement({ builder, runner }: WriteStatement): void {
    const { mainAlias, valuesSet } = builder.expressionMap;
    const junction = this.#junctions.get(mainAlias?.metadata);
    if (junction && runner)
      this.#stampAll(junction, [valuesSet ?? []].flat().map(junction.entityIdOf), 'INSERT', runner);
  }

  beforeRemove({ metadata, entityId, queryRunner }: RemoveEvent<ObjectLiteral>): void {
    const junction = this.#junctions.get(metadata);
    if (junction && entityId)
      this.#stampAll(junction, [junction.entityIdOf(entityId as ObjectLiteral)], 'DELETE', queryRunner);
  }

  /** Runs `add()` or `remove()` of a relation query builder. The stamp and the write share a transaction, which is begun if none is open. */
  async changeRelation(
    builder: RelationBuilder,
    method: 'add' | 'remove',
    value: unknown,
    change: (builder: RelationBuilder) => Promise<void>,
  ): Promise<void> {
    const { transactions, dialect } = this.shared;
    const { relationMetadata: relation, of } = builder.expressionMap;
    const junction = this.#junctions.get(relation.junctionEntityMetadata);
    if (!junction || !of || [value].flat().length === 0 || isUnfenced()) return change(builder);
    const { metadata } = junction.entity;
    const isOwningSideFenced =
      junction.metadata.ownerColumns[0]?.referencedColumn?.entityMetadata === metadata;
    const ids = [isOwningSideFenced === relation.isManyToManyOwner ? of : value]
      .flat()
      .map((id) => idMapOf(junction, id));
    const persist = newPersistCall(`relation().${method}()`, []);
    const changeOn = (runner: QueryRunner): Promise<void> => {
      persist.runner = runner;
      if (method === 'remove') this.#stampAll(junction, ids, 'DELETE', runner);
      return change(builder.clone().setQueryRunner(runner));
    };
    const given = builder.queryRunner;
    const open = dialect === 'sqlite' ? transactions.current() : given && transactions.of(given);
    return new WriteCall(persist.path, metadata.name).run(() =>
      runPersistCall(persist, () =>
        open
          ? changeOn(open.runner)
          : (given?.manager ?? builder.connection.createEntityManager()).transaction(({ queryRunner }) =>
              changeOn(queryRunner as QueryRunner),
            ),
      ),
    );
  }

  #stampAll(
    { entity, metadata, idColumns }: FencedJunction,
    ids: readonly ObjectLiteral[],
    verb: Stamp['verb'],
    runner: QueryRunner,
  ): void {
    const call = currentPersistCall();
    if (!call || isUnfenced()) return;
    const path = `${call.path} of a many-to-many relation`;
    const distinct = new Map(ids.map((id) => [rowIdOf(entity, id) ?? id, id]));
    for (const id of distinct.values()) {
      const write = { entity, path, key: this.access.keyOf(entity, id) };
      const tokens = this.access.toRow(
        write,
        id,
        call.rows.find((row) => entity.isRow(row, id, idColumns)),
        runner,
      );
      call.stamps.push(this.stamps.stamp(write, tokens, id, { table: metadata.tablePath, verb }, idColumns));
    }
  }
}

/** As in TypeORM, a plain value stands for the column that junction rows refer to. */
function idMapOf({ idColumns }: FencedJunction, id: unknown): ObjectLiteral {
  if (typeof id === 'object' && id !== null) return id;
  return Object.assign({}, ...idColumns.map((column) => column.createValueMap(id))) as ObjectLiteral;
}

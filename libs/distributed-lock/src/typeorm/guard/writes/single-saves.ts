// Sends `save()` of one fenced row as one UPDATE, without SELECT, BEGIN and COMMIT. `EntityManagers` calls it for each
// `save()`.
//
// It has the allow-list of calls. entity-plan.ts has that of databases and entities, and column-comparisons.ts that of
// column types. Every other call, and each whose UPDATE matches no row, takes TypeORM's usual way.

import type { EntityManager, EntityMetadata, EntitySubscriberInterface, EntityTarget } from 'typeorm';

import { contextLeases } from '../../../core/index.js';
import { type FencedEntity, tokenStorageOf } from '../../fence/index.js';
import { isUnfenced } from '../calls/call-context.js';
import { isReliable } from '../policy/write-tokens.js';
import { type EntityPlan, planOf } from '../presumed-rows/entity-plan.js';
import { Mismatches } from '../presumed-rows/mismatches.js';
import { MISMATCH, PresumedRow, valuesOf } from '../presumed-rows/presumed-row.js';
import type { GuardDependencies } from './guard-dependencies.js';

/** The arguments of `save()`. */
export interface SaveArguments {
  readonly target: unknown;
  /** A row or a list of rows. */
  readonly given: unknown;
  readonly options: unknown;
}

/** Each calls TypeORM's `save()`. */
interface WaysToSave {
  /** With its SELECT and its transaction. */
  usualWay(): Promise<unknown>;
  /** Without both. */
  presuming(presumed: PresumedRow): Promise<unknown>;
}

/** TypeORM calls these hooks of a subscriber whatever its `listenTo()` returns. */
const GLOBAL_HOOKS = [
  'beforeQuery',
  'afterQuery',
  'beforeTransactionStart',
  'afterTransactionStart',
  'beforeTransactionCommit',
  'afterTransactionCommit',
  'beforeTransactionRollback',
  'afterTransactionRollback',
] as const;

/**
 * The SQLSTATEs with which a server may reject an UPDATE that matches no row: a missing privilege, a statement trigger, an invalid value.
 * Nothing was written then, and TypeORM might have sent an INSERT or nothing at all.
 */
const REJECTED_STATEMENT = /^(?:(?:0A|22|42|45|P0)\w{3}|55000)$/;

export class SingleSaves {
  readonly #plans = new Map<EntityMetadata, EntityPlan>();
  /** By row: its values when it was last loaded or saved under a lock. They are only a presumption, so they may be out of date. */
  readonly #earlier = new WeakMap<
    object,
    { readonly plan: EntityPlan; readonly values: readonly unknown[] }
  >();
  readonly #mismatches = new Map<EntityPlan, Mismatches>();
  readonly #ownSubscribers = new Set<EntitySubscriberInterface>();

  constructor(
    private readonly shared: GuardDependencies,
    isEnabled: boolean,
  ) {
    const { dataSource, dialect, entities, policy } = shared;
    if (!isEnabled || policy.observing) return;
    for (const entity of entities) {
      const plan = planOf(dataSource, dialect, entity);
      if (!plan) continue;
      this.#plans.set(entity.metadata, plan);
      this.#mismatches.set(plan, new Mismatches());
    }
  }

  /** These belong to the guard, and need no transaction. */
  ignoreSubscribers(subscribers: readonly EntitySubscriberInterface[]): void {
    for (const subscriber of subscribers) this.#ownSubscribers.add(subscriber);
  }

  /** Called when `row` has been loaded or saved. */
  remember({ metadata }: FencedEntity, row: object): void {
    const plan = this.#plans.get(metadata);
    if (plan && contextLeases().length > 0) this.#earlier.set(row, { plan, values: valuesOf(plan, row) });
  }

  /** Resolves with the result of TypeORM's `save()`. */
  save(
    manager: EntityManager,
    { target, given, options }: SaveArguments,
    ways: WaysToSave,
  ): Promise<unknown> {
    const row = onlyRowOf(given);
    const plan = row && !manager.queryRunner ? this.#planFor(target ?? row.constructor) : undefined;
    if (!row || !plan || !allowsOneStatement(options)) return ways.usualWay();
    const presumed = this.#presume(plan, row, given);
    const mismatches = this.#mismatches.get(plan) as Mismatches;
    if (!presumed || mismatches.shouldSkip(presumed.condition)) return ways.usualWay();
    return ways.presuming(presumed).then(
      (result) => {
        // If TypeORM has found no change, no statement has verified that.
        if (presumed.stage !== 'written') return ways.usualWay();
        mismatches.reset(presumed.condition);
        return result;
      },
      (error: unknown) => {
        // After any other error, such as a lost response, the UPDATE may have committed.
        if (error !== MISMATCH && !REJECTED_STATEMENT.test(sqlStateOf(error))) throw error;
        mismatches.add(presumed.condition);
        return ways.usualWay();
      },
    );
  }

  #planFor(target: unknown): EntityPlan | undefined {
    if (this.#plans.size === 0 || contextLeases().length !== 1) return undefined;
    const { dataSource } = this.shared;
    const known = target as EntityTarget<object>;
    return target && dataSource.hasMetadata(known)
      ? this.#plans.get(dataSource.getMetadata(known))
      : undefined;
  }

  #presume(plan: EntityPlan, row: object, given: unknown): PresumedRow | undefined {
    const { metadata } = plan.entity;
    const isOnlyRow = (): boolean =>
      onlyRowOf(given) === row &&
      metadata.relations.every((relation) => relation.getEntityValue(row) === undefined);
    if (!isOnlyRow() || this.#hasSubscriber(metadata)) return undefined;
    // Only without such rules and triggers does a count of 0 prove that nothing was written.
    if (tokenStorageOf(plan.entity)?.mayReplaceUpdates) return undefined;
    const earlier = this.#earlier.get(row);
    // An instance that was never loaded is most likely a new row.
    if (!earlier && row.constructor?.name !== 'Object') return undefined;
    const presumed = PresumedRow.of(
      plan,
      row,
      earlier?.plan === plan ? earlier.values : undefined,
      isOnlyRow,
    );
    return presumed && this.#breaksNoRule(plan.entity, row) ? presumed : undefined;
  }

  /** A subscriber may read `databaseEntity`, write in the transaction, or throw in order to roll back. */
  #hasSubscriber({ target }: EntityMetadata): boolean {
    return this.shared.dataSource.subscribers.some((subscriber) => {
      if (this.#ownSubscribers.has(subscriber)) return false;
      const observed = subscriber.listenTo?.();
      if (!observed || observed === Object || observed === target) return true;
      return (
        Object.prototype.isPrototypeOf.call(observed, target) ||
        GLOBAL_HOOKS.some((hook) => hook in subscriber)
      );
    });
  }

  /** The guard must not reject or report a presumed UPDATE, because TypeORM might not have sent one. */
  #breaksNoRule(entity: FencedEntity, row: object): boolean {
    const { transactions, tenantKeys, readings } = this.shared;
    const [lease] = contextLeases();
    if (!lease || lease.hold.together || lease.hold.resumption || transactions.current()) return false;
    if (isUnfenced() || lease.key !== keyOf(entity, row) || !tenantKeys.protect(lease)) return false;
    return isReliable(lease) && readings.isFreshUnder(lease, entity, row);
  }
}

function onlyRowOf(given: unknown): object | undefined {
  const row: unknown = Array.isArray(given) && given.length === 1 ? given[0] : given;
  return typeof row === 'object' && row !== null && !Array.isArray(row) ? row : undefined;
}

/** `transaction: true` keeps the transaction for one call. */
function allowsOneStatement(options: unknown): boolean {
  if (options === undefined) return true;
  if (typeof options !== 'object' || options === null) return false;
  const { transaction, listeners, reload, chunk } = options as Record<string, unknown>;
  return transaction !== true && listeners === undefined && reload === undefined && chunk === undefined;
}

function keyOf(entity: FencedEntity, row: object): string | null {
  try {
    return entity.keyOf(row);
  } catch {
    return null; // the usual way reports the invalid key
  }
}

function sqlStateOf(error: unknown): string {
  const { driverError } = (error ?? {}) as { readonly driverError?: { sqlState?: string; code?: string } };
  return driverError?.sqlState ?? driverError?.code ?? '';
}

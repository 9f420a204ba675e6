// Lets a write to a fenced table pass only with a guard or after a stamp. `RunnerGuard` calls it just before each
// statement is sent.

import { RESET_ADVICE } from '../../../core/index.js';
import type { ClassifiedSql, WriteVerb } from '../../../sql/index.js';
import type { FencedEntity } from '../../fence/index.js';
import { currentPersistCall, type Stamp } from '../calls/call-context.js';
import { currentStatement, currentWriteCall } from '../calls/write-call.js';
import type { Statement } from '../connection/statement.js';
import type { BuilderGuards } from './builder-guards.js';
import { FencedTables, type FencedWrite, pathOf } from './fenced-tables.js';
import type { GuardDependencies } from './guard-dependencies.js';
import type { WriteProbes } from './write-probes.js';

const FOREIGN_BUILDER_ADVICE =
  'The guard does not know its query builder: that was created with `new`, as a subclass is, or by a replacement of ' +
  "createQueryBuilder() that skips the guard's. Take the builder from the guarded createQueryBuilder(). For a subclass, " +
  'write Object.setPrototypeOf(builder, YourBuilder.prototype). Raw SQL cannot be guarded. ';

const CTE_ADVICE =
  'The guard cannot check a write inside a common table expression. Execute it as a statement of its own, in the same ' +
  'transaction, with a builder from the guarded createQueryBuilder(). ';

/** Runs just before a statement: a check, a stamp or a probe. */
type Step = Pick<Stamp, 'run'>;

/** What follows from the text of a statement alone. */
interface TextFacts {
  readonly mentionsFencedTable: boolean;
  readonly hasGuard: boolean;
  readonly writes: readonly FencedWrite[];
}

/**
 * Catches what no query builder has guarded, such as raw SQL and `clear()`. It does not see what functions, triggers
 * and views of the database write, or connections outside the DataSource.
 */
export class StatementCheck {
  readonly #tables: FencedTables;
  /** `classify()` returns the same object for a text that is sent often. */
  readonly #facts = new WeakMap<ClassifiedSql, TextFacts>();

  constructor(
    private readonly shared: GuardDependencies,
    private readonly builders: BuilderGuards,
    private readonly probes: WriteProbes,
  ) {
    this.#tables = new FencedTables(shared.dialect, shared.entities, shared.junctions);
  }

  /**
   * The checks, stamps and probes that have to run before the statement.
   *
   * @throws {UnfencedWriteError} it writes a fenced table, and has neither a guard nor a stamp
   */
  stampsBefore(statement: Statement): readonly Step[] {
    const { mentionsFencedTable, writes, hasGuard } = this.#factsOf(statement);
    const call = currentWriteCall();
    // In `unfenced()`, even a SELECT may call a function that writes.
    if (this.shared.oldReads && statement.isUnfenced) this.shared.oldReads.noteUnguarded(statement);
    // The checks of a save() precede its write to any table, so that a call which they reject has written nothing.
    const isOwn = call?.hasChecks && (writes.length > 0 || currentPersistCall()?.runner === statement.runner);
    const checks = isOwn && statement.writes.length > 0 ? call.takeChecks() : undefined;
    const steps = mentionsFencedTable ? this.#stampsAndProbes(statement, writes, hasGuard) : [];
    return checks ? [...checks.map((run) => ({ run })), ...steps] : steps;
  }

  #stampsAndProbes(statement: Statement, writes: readonly FencedWrite[], hasGuard: boolean): readonly Step[] {
    const { sql } = statement;
    const current = currentStatement();
    const built = current?.sql === sql ? current : undefined;
    // A probe only reports, so its failure must not fail the write.
    const probes = (built?.probes ?? []).map((probe): Step => ({
      run: (runner) => probe(runner).catch(() => undefined),
    }));
    if (writes.length === 0 || (hasGuard && this.#coversAll(sql, writes))) return probes;
    const stamps = this.#takeStamps(writes);
    if (stamps.length > 0) return stamps;
    const isExempt = statement.isUnfenced || (writes.length === 1 && built?.exempt === true);
    const advice = builderAdviceFor(statement, current !== undefined || hasGuard);
    const steps = writes.flatMap((write) => this.#withoutGuard(write, isExempt, advice));
    if (!isExempt) this.shared.oldReads?.noteUnguarded(statement);
    return [...probes, ...steps];
  }

  /** False if the statement certainly needs no guard, stamp or probe. */
  mayWriteFencedTable(statement: Statement): boolean {
    return this.#factsOf(statement).mentionsFencedTable && statement.writes.length > 0;
  }

  /** The entity whose guard the statement carries. */
  guardedEntity(statement: Statement): FencedEntity | undefined {
    const { hasGuard, writes } = this.#factsOf(statement);
    return hasGuard ? writes[0]?.entity : undefined;
  }

  /** One guard covers one write. An upsert needs a second guard for the existing rows. */
  #coversAll(sql: string, writes: readonly FencedWrite[]): boolean {
    return writes.length === 1 && (!writes[0]?.onConflict || this.builders.guardsConflict(sql));
  }

  #factsOf({ classified, sql }: Statement): TextFacts {
    let facts = this.#facts.get(classified);
    if (facts) return facts;
    const mentionsFencedTable = this.#tables.areMentionedIn(sql);
    const hasGuard = this.shared.expressions.markIn(sql) !== null;
    const writes = mentionsFencedTable || hasGuard ? this.#tables.writtenBy(classified.writes) : [];
    this.#facts.set(classified, (facts = { mentionsFencedTable, hasGuard, writes }));
    return facts;
  }

  /**
   * Takes the stamps for this write out of the present call of `remove()` or the like.
   *
   * One DELETE removes all rows of an entity, and one INSERT brings all junction rows, so these take all stamps of the entity. Soft removal
   * and recovery send an UPDATE for each row, which takes one. It does not matter which one: they are all in one transaction.
   */
  #takeStamps([write, another]: readonly FencedWrite[]): readonly Stamp[] {
    const stamps = currentPersistCall()?.stamps;
    if (!stamps || !write || another) return [];
    const fits = ({ table, verb }: Stamp): boolean => verb === write.verb && table === write.tablePath;
    const first = stamps.find(fits);
    if (!first) return [];
    if (write.verb === 'UPDATE') return stamps.splice(stamps.indexOf(first), 1);
    const taken: Stamp[] = [];
    for (const stamp of stamps.splice(0))
      (fits(stamp) && stamp.entity === first.entity ? taken : stamps).push(stamp);
    return taken;
  }

  #withoutGuard(
    { entity, verb, onConflict }: FencedWrite,
    isExempt: boolean,
    builderAdvice: string | undefined,
  ): readonly Step[] {
    const { violations, policy, writeTokens } = this.shared;
    const write = { entity, path: pathOf(verb, onConflict) };
    const advice = builderAdvice ?? adviceFor(verb, onConflict, entity);
    if (!isExempt)
      violations.unguarded(
        write,
        `${advice}If no lock is needed, as in a migration, use unfenced('why', () => …).`,
      );
    violations.passes(write);
    return policy.observing && !isExempt
      ? [{ run: () => this.probes.staleOwner(entity, writeTokens.carriedTo(entity)) }]
      : [];
  }
}

/** Undefined for raw SQL, and for a builder whose own write the guard knows. */
function builderAdviceFor({ isStructured, classified }: Statement, isKnown: boolean): string | undefined {
  if (!isStructured) return undefined;
  if (classified.verb === 'with' && (!isKnown || classified.writes.length > 1)) return CTE_ADVICE;
  return isKnown ? undefined : FOREIGN_BUILDER_ADVICE;
}

function adviceFor(verb: WriteVerb, onConflict: boolean, { template }: FencedEntity): string {
  const lock = `under the lock '${template.text}'`;
  if (onConflict) return `Use upsert() with a column to update, orIgnore() alone, or insertOnce(), ${lock}. `;
  switch (verb) {
    case 'INSERT':
      return `Use save() or insert() with the entity's values ${lock}. `;
    case 'UPDATE':
      return `Use save(), update() or an update query builder ${lock}. `;
    case 'DELETE':
      return `Use delete() or remove() ${lock}. ${RESET_ADVICE}. `;
    case 'TRUNCATE':
      return `It would take the rows of all locks. Use delete() ${lock}. ${RESET_ADVICE}. `;
    default:
      return '';
  }
}

// Decides whether a violation is rejected, reported or allowed; all modes of the guard are cases of this one decision.
// The guard's checks call it when they find a violation.

import { warn, type LockEvent, type LockEventHub, type WarningCode } from '../../../core/index.js';
import type { FencedEntity } from '../../fence/index.js';
import { isExemptInMigration } from '../calls/migration-calls.js';
import { currentWriteCall } from '../calls/write-call.js';
import { CallSite } from '../../../fences/index.js';
import { completesTransfer } from './multi-key-writes.js';

/** The store in events about writes without a lock. */
export const NO_STORE = 'none';

/** Bounds memory and log volume. Violations at further places are still events. */
const MOST_PLACES = 1_000;

/** A write that breaks a rule of the guard. */
export interface Violation {
  readonly kind: Extract<LockEvent, { type: 'guard-violation' }>['kind'];
  /** A table name where no fenced entity is involved. */
  readonly entity: FencedEntity | string;
  /** The method or statement. Default: that of the current call. */
  readonly path?: string;
  readonly key?: string | null | undefined;
  /** Completes "A write to Invoice by save() …". It identifies the place, so it must not contain key values. */
  readonly problem: string;
  /** What to change, as a sentence. */
  readonly fix: string;
  /** Default: the call site of the current call. */
  readonly site?: string;
  /** Default: the warning code of its kind. */
  readonly code?: 'STALE_COMMIT';
}

const WARNING_CODES = {
  'no-lock': 'WRITE_WITHOUT_LOCK',
  unguardable: 'WRITE_UNGUARDABLE',
  'stale-read': 'READ_BEFORE_LOCK',
  'stale-write': 'STALE_WRITE_PASSED',
  transaction: 'WRITE_IN_WRONG_TRANSACTION',
  cascade: 'CASCADE_UNGUARDED',
  setup: 'DATABASE_UNPROTECTED',
} as const satisfies Record<Violation['kind'], WarningCode>;

interface PolicyOptions {
  readonly observing: boolean;
  readonly readBeforeLock: 'warn' | 'refuse';
  /** True: a write without a guard is rejected in a transaction that its lock does not protect, as one with a guard is. */
  readonly protectsAllTables: boolean;
}

export class GuardPolicy {
  readonly observing: boolean;
  readonly protectsAllTables: boolean;
  /** Numbers the reports, so that each is logged. */
  #setupProblems = 0;
  readonly #counts = new Map<string, number>();

  constructor(
    private readonly events: LockEventHub,
    private readonly options: PolicyOptions,
  ) {
    this.observing = options.observing;
    this.protectsAllTables = options.protectsAllTables;
  }

  /** Throws `rejection()` if the rule is enforced. Otherwise returns, and the write must proceed. */
  enforce(violation: Violation, rejection: () => unknown): void {
    const action = this.actionFor(violation);
    if (action === 'refuse' && !isTooLateToReject(violation)) throw rejection();
    if (action !== 'allow') this.report(violation);
  }

  /** For a setting that the application had before it was guarded. In observing mode, the error of `check` is only reported. */
  checkSetup(check: () => void): void {
    try {
      check();
    } catch (error) {
      const fix = (error as Error).message;
      const problem = 'is not protected with these settings';
      this.enforce(
        { kind: 'setup', entity: 'the database', site: `boot check ${++this.#setupProblems}`, problem, fix },
        () => error,
      );
    }
  }

  actionFor(violation: Pick<Violation, 'kind' | 'entity'>): FencedEntity['unfencedWrites'] {
    const configured = this.#configured(violation);
    return configured === 'refuse' && this.observing ? 'warn' : configured;
  }

  /** Emits an event each time. Logs a place once, and in observing mode again when its count reaches 10, 100 and so on. */
  report(violation: Violation): void {
    const call = currentWriteCall();
    const { kind, entity, key, problem, fix } = violation;
    const [name, template] =
      typeof entity === 'string' ? [entity, entity] : [entity.name, entity.template.text];
    if (call?.reported.has(`${kind} ${name}`)) return;
    call?.reported.add(`${kind} ${name}`);
    const path = violation.path ?? call?.path ?? 'SQL';
    const site = violation.site ?? (call?.site ?? new CallSite()).text;
    const place = `${name} ${path} ${problem} ${site}`;
    const count = (this.#counts.get(place) ?? 0) + 1;
    const isTracked = count > 1 || this.#counts.size < MOST_PLACES;
    if (isTracked) this.#counts.set(place, count);
    const subject = { key: key ?? template, template, store: NO_STORE };
    this.events.emit({
      type: 'guard-violation',
      ...subject,
      kind,
      entity: name,
      path,
      problem,
      site,
      fix,
      count,
    });
    if (isTracked && (this.observing ? Number.isInteger(Math.log10(count)) : count === 1))
      warn(violation.code ?? WARNING_CODES[kind], { entity: name, path, problem, site, count, fix });
  }

  #configured({ kind, entity }: Pick<Violation, 'kind' | 'entity'>): FencedEntity['unfencedWrites'] {
    if (typeof entity !== 'string' && isExemptInMigration(kind, entity)) return 'allow';
    const unfencedWrites = typeof entity === 'string' ? 'refuse' : entity.unfencedWrites;
    switch (kind) {
      case 'stale-write':
        return 'refuse';
      case 'stale-read':
        return this.options.readBeforeLock;
      case 'transaction':
        return unfencedWrites === 'warn' ? 'warn' : 'refuse';
      default:
        return unfencedWrites;
    }
  }
}

/**
 * A stale read loses an update only after a race, while rejecting the second write of a transfer always leaves it half
 * done. The fence still checks the write.
 */
function isTooLateToReject({ kind, entity, key }: Violation): boolean {
  return kind === 'stale-read' && typeof entity !== 'string' && completesTransfer(entity, key);
}

// Lists each `@Locked` method with its protections. `DecoratedProviders` calls it for the `audit` command.

import { DEFAULT_STORE, matchKey, renderKey } from '../core/index.js';
import type { LockService } from '../locks/index.js';
import { decoratedMethodsOf, isIdempotent, isLocked, type LockedMethod, scheduleOf } from '../nest/index.js';
import type { UnguardedEntity } from './unguarded-entities.js';

export interface LockAudit {
  readonly audit: readonly AuditedMethod[];
  readonly calls: readonly AuditedCall[];
  /** The entities that lack their guard. */
  readonly applicationWarnings: readonly string[];
  /** The mistakes that fail the boot, and those that it warns of. */
  readonly mistakes: { readonly rejected: readonly string[]; readonly advisory: readonly string[] };
  /** Runs the other checks of the boot, which throw. It claims no table. */
  failedChecks(): Promise<readonly string[]>;
}

/** One idempotent method or route. */
export interface AuditedCall {
  readonly method: string;
  /** What the retry of a crashed call does. */
  readonly onCrash: 'stop' | 'rerun' | 'reject' | 'function';
  /** True for a business key without `caller`. Another user who calls it with the same key does not get its result. */
  readonly isBoundToFirstUser: boolean;
}

/** One method with `@Locked`, and what protects its data. */
export interface AuditedMethod {
  /** E.g. `Billing.settle`. */
  readonly method: string;
  /** The templates of its keys. Empty if a function computes them. */
  readonly keys: readonly string[];
  readonly store: string;
  /** The entities whose tables reject its stale writes. */
  readonly guards: readonly string[];
  /** The entities that are `@FencedBy` one of its keys, and whose DataSource has no guard yet. */
  readonly unguarded: readonly string[];
  readonly isIdempotent: boolean;
  /** For a scheduled method: whether another replica takes over an interrupted tick. */
  readonly rerunsTicks?: boolean;
}

/** Describes what protects a locked method, without calling it. */
export function auditOf(
  method: LockedMethod,
  locks: LockService,
  unguardedEntities: readonly UnguardedEntity[],
): AuditedMethod {
  const { label, templates, options } = method;
  const samples = templates.map((template) => renderKey(template, () => 1));
  const isPerTenant = locks.hasTenants && options.tenant === undefined;
  const tenants = locks.fences.tenants.filter((tenant) => isPerTenant || tenant === options.tenant);
  const sampleLocks = [locks.hasTenants ? null : undefined, ...tenants].flatMap((tenant) =>
    samples.map((key) => ({ key, qualifiedKey: locks.qualify(key, tenant) })),
  );
  const decorators = decoratedMethodsOf(method.homeObject, method.name);
  return {
    method: label,
    keys: templates.map(({ text }) => text),
    store: options.store ?? DEFAULT_STORE,
    guards: [...new Set(sampleLocks.flatMap((lock) => locks.fences.guardedBy(lock)))],
    unguarded: unguardedEntities
      .filter(({ template }) => samples.some((key) => matchKey(template, key)))
      .map(({ name }) => name),
    isIdempotent: decorators.some(isIdempotent),
    ...(scheduleOf(method) !== undefined && {
      rerunsTicks: decorators.some((one) => isLocked(one) && one.onCrash === 'rerun'),
    }),
  };
}

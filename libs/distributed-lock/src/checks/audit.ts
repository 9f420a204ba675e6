// Lists each `@Locked` method with its protections and its likely mistakes. `DecoratedProviders` calls it, for the boot
// log and for the `audit` command.

import type { AnyNode } from 'acorn';

import { DEFAULT_STORE, matchKey, renderKey, warningOf, type Warning } from '../core/index.js';
import type { LockService } from '../locks/index.js';
import { missedPlaceholder } from './likely-mistakes.js';
import {
  changesData,
  isHttpHandler,
  isCronJob,
  scheduleOf,
  isSkipped,
  isLocked,
  type LockedMethod,
  filledParametersOf,
  readMethodSource,
  type DecoratedMethod,
  decoratedMethodsOf,
  isIdempotent,
  memberCall,
  nodesIn,
  pathOf,
  REPOSITORY_WRITES,
} from '../nest/index.js';
import { hasFencedEntity, type UnguardedEntity } from './unguarded-entities.js';

export interface LockAudit {
  readonly audit: readonly AuditedMethod[];
  readonly calls: readonly AuditedCall[];
  /** Warnings that concern the whole application and no single method. */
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
export interface AuditedMethod<Finding = string> {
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
  /** Each describes a likely mistake and its fix. */
  readonly warnings: readonly Finding[];
}

/**
 * Audits the locked methods of `homeObjects`, each a prototype or a class, without calling them.
 *
 * @param coveredRoutes the routes that `idempotentRoutes` protects
 */
export function auditOf(
  homeObjects: Iterable<object>,
  locks: LockService,
  unguardedEntities: readonly UnguardedEntity[],
  coveredRoutes: readonly DecoratedMethod[] = [],
): readonly AuditedMethod<Warning>[] {
  const methods = [...homeObjects].flatMap((homeObject) => decoratedMethodsOf(homeObject)).filter(isLocked);
  return methods.map((method) => audited(method, locks, unguardedEntities, coveredRoutes));
}

function audited(
  method: LockedMethod,
  locks: LockService,
  unguardedEntities: readonly UnguardedEntity[],
  coveredRoutes: readonly DecoratedMethod[],
): AuditedMethod<Warning> {
  const { label, templates, options } = method;
  const keys = templates.map(({ text }) => text);
  const samples = templates.map((template) => renderKey(template, () => 1));
  const isPerTenant = locks.hasTenants && options.tenant === undefined;
  const tenants = locks.fences.tenants.filter((tenant) => isPerTenant || tenant === options.tenant);
  const sampleLocks = [locks.hasTenants ? null : undefined, ...tenants].flatMap((tenant) =>
    samples.map((key) => ({ key, qualifiedKey: locks.qualify(key, tenant) })),
  );
  const guards = [...new Set(sampleLocks.flatMap((lock) => locks.fences.guardedBy(lock)))];
  const unguarded = unguardedEntities
    .filter(({ template }) => samples.some((key) => matchKey(template, key)))
    .map(({ name }) => name);
  const decorators = decoratedMethodsOf(method.homeObject, method.name);
  const facts: Facts = {
    method,
    guards,
    unguarded,
    isObserved: sampleLocks.some((lock) => locks.fences.observedBy(lock).length > 0),
    isPerTenant,
    mayBeGuardedLater: isPerTenant && samples.some(hasFencedEntity),
    isIdempotent: decorators.some(isIdempotent),
    isCovered: coveredRoutes.some(
      ({ homeObject, name }) => homeObject === method.homeObject && name === method.name,
    ),
    nodes: bodyOf(method),
    filled: filledParametersOf(method.homeObject).get(method.name) ?? [],
  };
  const warnings = RULES.flatMap((rule) => rule(facts) ?? []);
  return {
    method: label,
    keys,
    store: options.store ?? DEFAULT_STORE,
    guards,
    unguarded,
    isIdempotent: facts.isIdempotent,
    ...(scheduleOf(method) !== undefined && {
      rerunsTicks: decorators.some((one) => isLocked(one) && one.onCrash === 'rerun'),
    }),
    warnings,
  };
}

interface Facts {
  readonly method: LockedMethod;
  readonly guards: readonly string[];
  readonly unguarded: readonly string[];
  /** True if an entity is fenced by one of the method's keys, but the guard is in observing mode. */
  readonly isObserved: boolean;
  /** True if each tenant has its own lock. */
  readonly isPerTenant: boolean;
  /** True if a tenant's DataSource may open after the boot. Without a guard, its first write is rejected. */
  readonly mayBeGuardedLater: boolean;
  /** Whether `idempotentRoutes` protects it. */
  readonly isCovered: boolean;
  readonly isIdempotent: boolean;
  /** All syntax nodes of the method's body. Empty if the source cannot be read. */
  readonly nodes: readonly AnyNode[];
  /** The parameters whose values this library injects, such as `@CurrentLease()`. `filling` is the decorator's name. */
  readonly filled: readonly { readonly index: number; readonly filling: string }[];
}

type Rule = (facts: Facts) => Warning | undefined;

/**
 * Each rule detects one mistake. A rule warns only of what is visible in the source, and stays silent when it is
 * unsure.
 */
const RULES: readonly Rule[] = [oneLockForAll, fetchWithoutTimeout, noFence, notIdempotent];

function oneLockForAll({ method, filled, isPerTenant }: Facts): Warning | undefined {
  const { templates } = method;
  const own = (readMethodSource(method)?.parameters.length ?? 0) - filled.length;
  const { permits } = method.options;
  const isSame =
    permits === undefined &&
    templates.length > 0 &&
    templates.every(({ placeholders }) => placeholders.length === 0);
  if (!isSame || isPerTenant || own <= 0 || scheduleOf(method) !== undefined) return undefined;
  // A key with a mistyped placeholder, such as `/:id` for `<id>`, gets a separate warning with better advice.
  if (templates.some((template) => missedPlaceholder(template, method))) return undefined;
  return warningOf('ONE_LOCK_FOR_ALL', { method: method.label, key: templates[0]?.text ?? '' });
}

/** Detects a `fetch()` without an abort signal. Such a call waits for minutes on an unresponsive server. */
function fetchWithoutTimeout({ method, nodes }: Facts): Warning | undefined {
  const endless = nodes.some((node) => {
    if (node.type !== 'CallExpression' || pathOf(node.callee)?.join('.') !== 'fetch') return false;
    const [, init] = node.arguments;
    if (!init) return true;
    return init.type === 'ObjectExpression' && !init.properties.some(isSignalOrSpread);
  });
  if (!endless) return undefined;
  return warningOf('FETCH_WITHOUT_TIMEOUT', { method: method.label });
}

function isSignalOrSpread(property: AnyNode): boolean {
  return (
    property.type !== 'Property' || (property.key.type === 'Identifier' && property.key.name === 'signal')
  );
}

const FENCED_CALLS = new Set(['fencingHeaders', 'fencedTransaction', 'tokenFor', 'tokenOf']);

/**
 * Detects a method that writes through a repository without any guard or fencing token. An idempotency key is not a
 * fence.
 */
function noFence(facts: Facts): Warning | undefined {
  const { guards, unguarded, isObserved, isPerTenant, mayBeGuardedLater, filled, nodes, method } = facts;
  // An entity is `@FencedBy` this method's key, but its DataSource has no guard. A separate warning reports that.
  if (unguarded.length > 0 || mayBeGuardedLater) return undefined;
  const calls = nodes.flatMap((node) => {
    const name = memberCall(node)?.name ?? (node.type === 'CallExpression' && pathOf(node.callee)?.at(-1));
    return name ? [name] : [];
  });
  const isWriting = calls.some((name) => REPOSITORY_WRITES.has(name));
  const hasToken = filled.some(
    ({ filling }) => filling !== '@IdempotencyKey' && filling !== '@CurrentAttempt',
  );
  const isFenced =
    guards.length > 0 || isObserved || hasToken || calls.some((name) => FENCED_CALLS.has(name));
  const isLock = method.options.permits === undefined && method.templates.length > 0;
  // A cron job's key without placeholders identifies the job and not a row, so no row could be fenced by that key.
  const locksJob =
    isCronJob(method) && method.templates.every(({ placeholders }) => placeholders.length === 0);
  if (!isWriting || isFenced || !isLock || locksJob) return undefined;
  const template = method.templates[0]?.text.replace(/<[^>]*>/g, '<column>') ?? '';
  return warningOf('METHOD_UNFENCED', { method: method.label, template, isPerTenant });
}

function notIdempotent({ method, isIdempotent: isRepeatable, isCovered }: Facts): Warning | undefined {
  if (isSkipped(method.homeObject, method.name)) return undefined;
  if (isRepeatable || isCovered || !isHttpHandler(method) || !changesData(method)) return undefined;
  return warningOf('LOCKED_ROUTE_NOT_IDEMPOTENT', { method: method.label });
}

function bodyOf(method: LockedMethod): readonly AnyNode[] {
  const source = readMethodSource(method);
  return source ? nodesIn(source.body) : [];
}

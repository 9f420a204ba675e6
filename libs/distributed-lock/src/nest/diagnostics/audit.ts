// Lists each `@Locked` method with its protections and its likely mistakes. `DecoratedProviders` calls it, for the boot
// log and for the `audit` command.

import type { AnyNode } from 'acorn';

import {
  DEFAULT_STORE,
  matchKey,
  renderKey,
  type LockService,
  warningOf,
  type Warning,
} from '../../core/index.js';
import { missedPlaceholder } from '../diagnostics/likely-mistakes.js';
import { changesData, isCronJob, isHttpHandler, scheduleOf } from '../framework/nest-internals.js';
import { isLocked, type LockedMethod } from '../locked/locked-call.js';
import { filledParametersOf } from '../methods/filled-parameters.js';
import { readMethodSource } from '../methods/method-source.js';
import { decoratedMethodsOf } from '../methods/wrap-method.js';
import { isIdempotent } from '../requests/idempotent-method.js';
import { memberCall, nodesIn, pathOf, REPOSITORY_WRITES } from './method-syntax.js';
import type { UnguardedEntity } from './unguarded-entities.js';

/**
 * The injection token of the {@link LockAudit}. It is a symbol and not a class, because there may be two copies of this
 * package.
 */
export const AUDIT = Symbol.for('nestjs-distributed-lock/audit');

export interface LockAudit {
  readonly audit: readonly AuditedMethod[];
  /** Mistakes of the application as a whole. Absent in 0.3. */
  readonly applicationWarnings?: readonly string[];
  /** Absent before 0.5. */
  readonly strictAudit?: StrictAudit;
}

export interface StrictAudit {
  /** The application's option `strict`. */
  readonly version: string | undefined;
  /** The mistakes that its set rejects. */
  readonly rejected?: readonly string[];
  /** The mistakes that only a newer set rejects. 0.5 has neither list. */
  readonly tolerated?: readonly string[];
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
  /** Each describes a likely mistake and its fix. */
  readonly warnings: readonly Finding[];
}

/** Audits the locked methods of `owners`, each a prototype or a class, without calling them. */
export function auditOf(
  owners: Iterable<object>,
  locks: LockService,
  unguardedEntities: readonly UnguardedEntity[],
): readonly AuditedMethod<Warning>[] {
  const methods = [...owners].flatMap((owner) => decoratedMethodsOf(owner)).filter(isLocked);
  return methods.map((method) => audited(method, locks, unguardedEntities));
}

function audited(
  method: LockedMethod,
  locks: LockService,
  unguardedEntities: readonly UnguardedEntity[],
): AuditedMethod<Warning> {
  const { label, templates, options } = method;
  const keys = templates.map(({ text }) => text);
  const samples = templates.map((template) => renderKey(template, () => 1));
  const sampleLocks = samples.map((key) => ({
    key,
    qualifiedKey: locks.qualify(key, locks.hasTenants ? null : undefined),
  }));
  const guards = sampleLocks.flatMap((lock) => locks.fences.guardedBy(lock));
  const unguarded = unguardedEntities
    .filter(({ template }) => samples.some((key) => matchKey(template, key)))
    .map(({ name }) => name);
  const decorators = decoratedMethodsOf(method.owner, method.name);
  const facts: Facts = {
    method,
    guards,
    unguarded,
    isObserved: sampleLocks.some((lock) => locks.fences.observedBy(lock).length > 0),
    isIdempotent: decorators.some(isIdempotent),
    nodes: bodyOf(method),
    filled: filledParametersOf(method.owner).get(method.name) ?? [],
  };
  const warnings = RULES.flatMap((rule) => rule(facts) ?? []);
  return {
    method: label,
    keys,
    store: options.store ?? DEFAULT_STORE,
    guards,
    unguarded,
    isIdempotent: facts.isIdempotent,
    warnings,
  };
}

interface Facts {
  readonly method: LockedMethod;
  readonly guards: readonly string[];
  readonly unguarded: readonly string[];
  /** True if its entity is fenced, and the guard is in observing mode. */
  readonly isObserved: boolean;
  readonly isIdempotent: boolean;
  /** All syntax nodes of its body. Empty if the source cannot be read. */
  readonly nodes: readonly AnyNode[];
  /** Parameters that the library fills, such as `@CurrentLease()`. */
  readonly filled: readonly { readonly index: number; readonly filling: string }[];
}

type Rule = (facts: Facts) => Warning | undefined;

/** Each rule detects one mistake. It warns only of what is visible in the source, and not when it is unsure. */
const RULES: readonly Rule[] = [oneLockForAll, fetchWithoutTimeout, noFence, permitsForRows, notIdempotent];

function oneLockForAll({ method, filled }: Facts): Warning | undefined {
  const { templates } = method;
  const own = (readMethodSource(method)?.parameters.length ?? 0) - filled.length;
  const { permits } = method.options;
  const isSame =
    permits === undefined &&
    templates.length > 0 &&
    templates.every(({ placeholders }) => placeholders.length === 0);
  if (!isSame || own <= 0 || scheduleOf(method) !== undefined) return undefined;
  // A missed placeholder has its own warning, with better advice.
  if (templates.some((template) => missedPlaceholder(template, method))) return undefined;
  return warningOf('ONE_LOCK_FOR_ALL', { method: method.label, key: templates[0]?.text ?? '' });
}

/** Without a signal, `fetch()` waits for minutes on an unresponsive server. */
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
function noFence({ guards, unguarded, isObserved, filled, nodes, method }: Facts): Warning | undefined {
  // The entity has a matching `@FencedBy`. Its missing guard is reported by a separate warning.
  if (unguarded.length > 0) return undefined;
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
  // Such a key names the job, and no row that could be fenced by it.
  const locksJob =
    isCronJob(method) && method.templates.every(({ placeholders }) => placeholders.length === 0);
  if (!isWriting || isFenced || !isLock || locksJob) return undefined;
  const template = method.templates[0]?.text.replace(/<[^>]*\./g, '<') ?? '';
  return warningOf('METHOD_UNFENCED', { method: method.label, template });
}

function permitsForRows({ method, guards }: Facts): Warning | undefined {
  const { options, templates } = method;
  if (options.permits === undefined || guards.length === 0) return undefined;
  return warningOf('PERMITS_FOR_ROWS', {
    method: method.label,
    key: templates[0]?.text ?? '',
    entities: guards.join(' and '),
  });
}

function notIdempotent({ method, isIdempotent: isRepeatable }: Facts): Warning | undefined {
  if (isRepeatable || !isHttpHandler(method) || !changesData(method)) return undefined;
  return warningOf('LOCKED_ROUTE_NOT_IDEMPOTENT', { method: method.label });
}

function bodyOf(method: LockedMethod): readonly AnyNode[] {
  const source = readMethodSource(method);
  return source ? nodesIn(source.body) : [];
}

// Gives each provider a distinct name for its records and ticks where `Class.method` is not unique.
// `DecoratedProviders` calls it at boot. See docs/adr/0027-stored-identities.md.

import { LockConfigInvalidError, warn } from '../../core/index.js';
import {
  isHttpHandler,
  type NestProvider,
  scheduleOf,
  isLocked,
  chainOf,
  type DecoratedMethod,
  noteKnownAtBoot,
  setStoredName,
  stablePartOf,
  decoratedMethodsOf,
  isIdempotent,
  unlessItThrows,
} from '../../nest/index.js';

/** A decorated method on one provider. */
interface Use {
  readonly method: DecoratedMethod;
  /** The instance, the prototype if the provider is request-scoped or transient, or the class for a static method. */
  readonly target: object;
  readonly type: object;
  /** Whether Nest constructs it. A factory or a value may be configured differently for each token. */
  readonly isClass: boolean;
  /** Nest's name of the provider. With `useClass`, it is that of the class. */
  readonly token: string;
  /** The name of the token in `provide`. */
  readonly provide: string;
  readonly module: string;
}

/**
 * Gives providers whose methods have the same name their own records and ticks, and warns where they still share them.
 *
 * @throws {LockConfigInvalidError} different classes would share records, and nothing stable distinguishes them
 */
export function assignStoredNames(providers: readonly NestProvider[]): void {
  const groups = new Map<unknown, Use[]>();
  for (const use of providers.flatMap((provider) => unlessItThrows(() => usesIn(provider)) ?? [])) {
    noteKnownAtBoot(use.type.constructor);
    const id = groupOf(use.method);
    const group = groups.get(id) ?? [];
    const isKnown = group.some(
      ({ target, token }) => target === use.target && (token === use.token || target !== use.type),
    );
    if (!isKnown) groups.set(id, [...group, use]);
  }
  for (const group of groups.values()) if (group.length > 1) separate(group);
}

/** Methods with the same value would share their records or ticks. Different methods may share a business key on purpose. */
function groupOf(method: DecoratedMethod): unknown {
  if (!isIdempotent(method) || !hasWrittenIdentity(method)) return method.label;
  return method.keyOf ? method : JSON.stringify([method.label, method.options.name]);
}

function usesIn(provider: NestProvider): Use[] {
  const { instance, metatype, inject, isAlias, name, token, host } = provider as Omit<
    NestProvider,
    'instance' | 'name'
  > & {
    readonly instance: unknown;
    readonly name: unknown;
  };
  const isClass = typeof metatype === 'function' && !inject;
  const hasManyInstances = isClass && (provider.isTransient || !provider.isDependencyTreeStatic());
  const target: unknown = hasManyInstances ? metatype.prototype : instance;
  if (isAlias || typeof target !== 'object' || target === null) return [];
  const type = hasManyInstances ? target : (Object.getPrototypeOf(target) as object);
  const common = {
    type,
    isClass,
    token: stablePartOf(name),
    provide: stablePartOf(typeof token === 'function' ? token.name : token),
    module: stablePartOf(host?.name ?? ''),
  };
  const usesOf = (homeObject: object, container: object): Use[] =>
    decoratedMethodsOf(homeObject)
      .filter(isStored)
      .map((method) => ({ ...common, method, target: container }));
  const staticUses = isClass ? usesOf(metatype, metatype) : [];
  return [...chainOf(type).flatMap((homeObject) => usesOf(homeObject, target)), ...staticUses];
}

/** A route with a header key is identified by its path. */
function isStored(method: DecoratedMethod): boolean {
  if (isIdempotent(method)) return hasWrittenIdentity(method) || !isHttpHandler(method);
  return isLocked(method) && scheduleOf(method) !== undefined;
}

function hasWrittenIdentity(method: DecoratedMethod): boolean {
  return isIdempotent(method) && (method.keyOf !== undefined || method.options.name !== undefined);
}

function separate(group: readonly Use[]): void {
  const { method } = group[0] as Use;
  const qualifiers = hasWrittenIdentity(method) ? group.map(() => '') : qualifiersOf(group);
  const distinct = new Set(qualifiers);
  for (const qualifier of distinct) {
    const uses = group.filter((_, i) => qualifiers[i] === qualifier);
    requireOneClass(uses);
    if (distinct.size > 1)
      for (const { target } of uses) setStoredName(method, target, `${method.label}[${qualifier}]`);
    if (uses.length > 1) warnOfSharing(method, uses);
  }
}

/**
 * Released versions have stored the short qualifier. So `provide` is appended only where the short one does not
 * separate different classes.
 */
function qualifiersOf(group: readonly Use[]): string[] {
  const short = group.map((use) => qualifierOf(use, group));
  return group.map((use, index) => {
    const qualifier = short[index] as string;
    const sharing = group.filter((_, i) => short[i] === qualifier);
    const ofClass = sharing.filter(({ type }) => type === use.type);
    const [provide] = ofClass.map((one) => one.provide).sort();
    return ofClass.length === sharing.length || provide === use.token ? qualifier : `${qualifier}:${provide}`;
  });
}

/** A class that is merely listed twice is one service. Separate records would repeat its work. */
function qualifierOf(use: Use, group: readonly Use[]): string {
  const same = group.filter(
    ({ type, isClass, token }) => type === use.type && (token === use.token || (isClass && use.isClass)),
  );
  const [token = ''] = same.map((one) => one.token).sort();
  const [module = ''] = same.map((one) => one.module).sort();
  return group.some((one) => one.token === token && !same.includes(one)) ? `${module}/${token}` : token;
}

/**
 * Rejects different classes that share a qualifier. Their position in the module would distinguish them, but a deploy
 * may change it, and each class would then replay the other's results.
 */
function requireOneClass(uses: readonly Use[]): void {
  const unnamed = uses.filter(({ method }) => hasRecordsUnderLabel(method));
  if (new Set(unnamed.map(({ type }) => type)).size < 2) return;
  const { method } = unnamed[0] as Use;
  throw new LockConfigInvalidError(
    `@Idempotent on ${method.label}: different classes have this method and the same provider name (${listOf(unnamed)}), so a call on ` +
      "one would replay the result of another. Give each its own name, such as @Idempotent({ name: 'mail.send' }). If a function makes " +
      'the classes, pass the name to it. Or register each class under its own provider token.',
  );
}

/** A scheduled method is listed once, under the lowest of its decorators. */
function hasRecordsUnderLabel({ homeObject, name }: DecoratedMethod): boolean {
  return decoratedMethodsOf(homeObject, name).some(
    (method) => isIdempotent(method) && isStored(method) && !hasWrittenIdentity(method),
  );
}

function listOf(uses: readonly Use[]): string {
  return uses
    .map(({ token, module }) => `${token || 'unnamed'} in ${module || 'an unnamed module'}`)
    .join(', ');
}

function warnOfSharing(method: DecoratedMethod, uses: readonly Use[]): void {
  const effect = isIdempotent(method)
    ? 'records: a call on one replays the result of another'
    : 'ticks: only one of them runs each time';
  const advice = hasWrittenIdentity(method) ? 'its own key or name' : 'its own class and provider token';
  warn('METHOD_IN_SEVERAL_PROVIDERS', { method: method.label, providers: listOf(uses), effect, advice });
}

// Identifies a provider's instance behind any proxy, and holds the name under which its method appears in records and
// ticks. stored-names.ts sets that name at boot, and call-identity.ts and schedules.ts read it.

import type { DecoratedMethod } from './method-source.js';

const IDENTITY = Symbol.for('nestjs-distributed-lock/identity');

/**
 * Returns an id that is the same for an instance and all its proxies. Comparing the objects would not work: under
 * Nest's option `instrument`, each provider token has its own proxy, while `this` may be the instance itself.
 */
export function instanceIdOf(instance: object): unknown {
  if (!Object.hasOwn(instance, IDENTITY)) Reflect.defineProperty(instance, IDENTITY, { value: Symbol() });
  return Object.getOwnPropertyDescriptor(instance, IDENTITY)?.value ?? instance;
}

/**
 * The property in which a provider holds the names that its methods have in records and ticks. A property is also
 * readable through a proxy, and by another copy of the package.
 */
const STORED_NAMES = Symbol.for('nestjs-distributed-lock/stored-names');

interface WithStoredNames {
  readonly [STORED_NAMES]?: ReadonlyMap<string, string>;
}

/**
 * The name of a method in records and ticks: `Class.method`, followed by the provider if several providers have that
 * method.
 */
export function storedNameOf({ label }: DecoratedMethod, self: unknown): string {
  return (self as WithStoredNames | undefined)?.[STORED_NAMES]?.get(label) ?? label;
}

/** @param target the instance, or the prototype of a provider that has many instances */
export function setStoredName({ label }: DecoratedMethod, target: object, name: string): void {
  const value = new Map((target as WithStoredNames)[STORED_NAMES]).set(label, name);
  Object.defineProperty(target, STORED_NAMES, { value, configurable: true });
}

/** Nest gives global enhancers and mixins a random name at each start. */
export function stablePartOf(name: unknown): string {
  return String(name).replace(/ \(UUID: .*|^[\da-f]{21}$/, '');
}

const knownAtBoot = new WeakSet<object>();

export function noteKnownAtBoot(type: unknown): void {
  if (typeof type === 'function') knownAtBoot.add(type);
}

/** False for a class that has got no stored name of its own: that of a lazy module, or of an object that is created later. */
export function isKnownAtBoot(type: object): boolean {
  return knownAtBoot.has(type);
}

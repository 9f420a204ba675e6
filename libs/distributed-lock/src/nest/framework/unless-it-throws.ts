// Lets the boot read from objects of the application, whose getters and proxies may throw.

/** Returns undefined if `read` throws, as some proxies do outside a request. */
export function unlessItThrows<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined; // Code that cannot be inspected is assumed to be correct.
  }
}

/** The prototype of a value. Undefined if it has none, or hides it. */
export function prototypeOf(value: unknown): object | undefined {
  return unlessItThrows(() => Reflect.getPrototypeOf(Object(value) as object)) ?? undefined;
}

/** The prototype that a class gives its instances. Undefined if it has none, or hides it. */
export function classPrototypeOf(type: unknown): object | undefined {
  const prototype = unlessItThrows(() => (type as { readonly prototype?: unknown } | undefined)?.prototype);
  return Object(prototype) === prototype ? (prototype as object) : undefined;
}

/** Whether `prototype` has or inherits all these members. It runs no getter. */
export function hasMembers(prototype: object | undefined, ...names: readonly string[]): boolean {
  return unlessItThrows(() => prototype && names.every((name) => name in prototype)) ?? false;
}

/** The value of an own property. It runs no getter. */
export function ownValueOf(container: unknown, name: string | symbol): unknown {
  return unlessItThrows((): unknown => Object.getOwnPropertyDescriptor(Object(container), name)?.value);
}

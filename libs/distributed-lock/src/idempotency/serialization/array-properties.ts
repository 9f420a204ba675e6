// What an instance of a subclass of Array has beside its items, such as the `count` of a postgres.js result.

export type ArrayProperty = readonly [key: string, value: unknown, enumerable: boolean];

const STORED_TYPES = new Set(['string', 'number', 'bigint', 'boolean']);

/**
 * Returns the own properties that have primitive values, or undefined if there are none. Objects are left out, because a
 * driver keeps its internals in them, such as the secret key of the connection.
 */
export function arrayPropertiesOf(value: object): ArrayProperty[] | undefined {
  // `Array.prototype` is itself an array, in every realm. The prototype of a subclass is not.
  if (!Array.isArray(value) || Array.isArray(Object.getPrototypeOf(value))) return undefined;
  const keys = Object.getOwnPropertyNames(value); // the indexes, then `length`, then all others
  const properties = keys.slice(keys.indexOf('length') + 1).flatMap((key): ArrayProperty[] => {
    const descriptor = Object.getOwnPropertyDescriptor(value, key);
    const part: unknown = descriptor?.value;
    return part === null || STORED_TYPES.has(typeof part)
      ? [[key, part, descriptor?.enumerable === true]]
      : [];
  });
  return properties.length > 0 ? properties : undefined;
}

/** Makes a revived array count as an instance of a subclass, so that it keeps its properties if it is stored again. */
const REVIVED = Object.create(Array.prototype) as object;

export function withArrayProperties(array: unknown[], properties: readonly ArrayProperty[]): unknown[] {
  for (const [key, value, enumerable] of properties)
    Object.defineProperty(array, key, { value, enumerable, writable: true, configurable: true });
  return Object.setPrototypeOf(array, REVIVED) as unknown[];
}

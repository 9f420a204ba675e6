// What an instance of a subclass of Array has beside its items, such as the `count` of a postgres.js result.

export type ArrayProperty = readonly [key: string, value: unknown, enumerable: boolean];

const STORED_TYPES = new Set(['string', 'number', 'bigint', 'boolean']);

/**
 * Returns the properties that have primitive values, or undefined if there are none. Objects are left out, because a
 * driver keeps its internals in them, such as the secret key of the connection.
 */
export function arrayPropertiesOf(value: object): ArrayProperty[] | undefined {
  // `Array.prototype` is itself an array, in every realm. The prototype of a subclass is not.
  if (!Array.isArray(value) || Array.isArray(Object.getPrototypeOf(value))) return undefined;
  const keys = Object.getOwnPropertyNames(value); // the indexes, then `length`, then all others
  const names = new Set([...keys.slice(keys.indexOf('length') + 1), ...fieldAccessorsOf(value)]);
  const properties = [...names].flatMap((key): ArrayProperty[] => {
    const own = Object.getOwnPropertyDescriptor(value, key);
    const part: unknown = own ? own.value : readField(value, key);
    return part === null || STORED_TYPES.has(typeof part) ? [[key, part, own?.enumerable === true]] : [];
  });
  return properties.length > 0 ? properties : undefined;
}

/** A getter with a setter stands for a private field, as in postgres.js 4. A getter alone computes its value. */
function* fieldAccessorsOf(array: object): Iterable<string> {
  let prototype = Reflect.getPrototypeOf(array);
  for (; prototype && !Array.isArray(prototype); prototype = Reflect.getPrototypeOf(prototype))
    for (const [key, accessor] of Object.entries(Object.getOwnPropertyDescriptors(prototype)))
      if (accessor.get && accessor.set && key !== '__proto__') yield key;
}

function readField(array: object, key: string): unknown {
  try {
    return Reflect.get(array, key);
  } catch {
    return undefined; // A field that cannot be read now has no value that a replay could miss.
  }
}

/** Makes a revived array count as an instance of a subclass, so that it keeps its properties if it is stored again. */
const REVIVED = Object.create(Array.prototype) as object;

export function withArrayProperties(array: unknown[], properties: readonly ArrayProperty[]): unknown[] {
  for (const [key, value, enumerable] of properties)
    Object.defineProperty(array, key, { value, enumerable, writable: true, configurable: true });
  return Object.setPrototypeOf(array, REVIVED) as unknown[];
}

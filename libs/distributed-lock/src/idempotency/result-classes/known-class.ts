// The form in which entities.ts, decimals.ts and object-ids.ts describe a class to typed-json.ts.

/** A class whose instances are stored as their enumerable properties. They may be part of a cycle. */
interface PropertiesClass {
  /** The name in the record. */
  readonly name: string;
  /** Makes the instance that receives the stored properties. */
  readonly create: () => object;
  readonly store?: undefined;
}

/** A class whose instances are stored as one value. */
interface ValueClass {
  readonly name: string;
  readonly store: (instance: object) => unknown;
  readonly revive: (stored: never) => unknown;
}

export type KnownClass = PropertiesClass | ValueClass;

// The form in which entities.ts, decimals.ts, intervals.ts and bson-values.ts describe a class to typed-json.ts.

/** A class whose instances are stored as their enumerable properties. They may be part of a cycle. */
interface PropertiesClass {
  /** The name in the record. */
  readonly name: string;
  /** Makes the instance that receives the stored properties. */
  readonly create: () => object;
  readonly store?: undefined;
  /** True if a replica that does not know the class, such as one of an earlier release, revives a plain object. */
  readonly isOptional?: boolean;
}

/** A class whose instances are stored as one value. */
interface ValueClass {
  readonly name: string;
  readonly store: (instance: object) => unknown;
  readonly revive: (stored: never) => unknown;
  readonly isOptional?: undefined;
}

export type KnownClass = PropertiesClass | ValueClass;

/** Finds the classes that need no registration. */
export interface ClassFinder {
  classOf(value: object): KnownClass | undefined;
  named(name: string): KnownClass | undefined;
  /** Gets each instance of a revived value. */
  noteReplayed?(instance: object): void;
}

/** Asks `fallback` for the classes that `first` does not know. */
export function withFallback(first: ClassFinder, fallback: ClassFinder): ClassFinder {
  return {
    classOf: (value) => first.classOf(value) ?? fallback.classOf(value),
    named: (name) => first.named(name) ?? fallback.named(name),
    noteReplayed: (instance) => first.noteReplayed?.(instance),
  };
}

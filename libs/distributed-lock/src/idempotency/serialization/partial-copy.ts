// Copies the data of a value that typed JSON cannot restore, such as the response of an SDK. `SavedValues` uses it for
// the results of steps. Reading a member that was not copied throws, instead of returning undefined.

import { withFallback, type ClassFinder, type KnownClass } from '../result-classes/known-class.js';
import {
  fromTypedJson,
  isPlainObject,
  toTypedJson,
  type MarkingOptions,
  type ResultClasses,
} from './typed-json.js';
import { types } from '../../core/index.js';

/**
 * Matches the names of the properties in which SDKs and HTTP clients keep their credentials and the request. These
 * properties are not stored.
 */
const INTERNAL = /^[_$]|^(?:client|config|options|req|request)$/;
const CLASS_NAME = 'partial-copy';

/** Builds the error for reading a member that was not copied. It gets the member's name, such as `"status"`. */
type OnMissing = (what: string) => Error;

class Parts {
  readonly data: Readonly<Record<string, unknown>>;
  /** The enumerable properties that are not in `data`. */
  readonly omitted: readonly string[];
  /**
   * The names of an instance's non-enumerable and inherited members, such as methods and getters. Undefined for a plain
   * object.
   */
  readonly members: readonly string[] | undefined;

  constructor(value: object, isData: (part: unknown) => boolean = () => true) {
    const isKept = ([key, part]: [string, unknown]): boolean => !INTERNAL.test(key) && isData(part);
    this.data = Object.fromEntries(Object.entries(value).filter(isKept));
    this.omitted = Object.keys(value).filter((key) => !Object.hasOwn(this.data, key));
    this.members = isPlainObject(value) ? undefined : membersOf(value);
  }
}

/**
 * Returns typed JSON of those properties of `value` that contain only data. Nested class instances are copied in the
 * same way.
 *
 * @throws {TypeError | RangeError} `value` is not an object, or is a collection with an item that cannot be copied, or
 * its text is too long
 */
export function toPartialCopy(
  value: unknown,
  options: MarkingOptions & { readonly known: ClassFinder },
): string {
  const known = withFallback(options.known, copies());
  const write = (part: unknown): string => toTypedJson(part, { ...options, known, toReturn: true });
  const isData = (part: unknown): boolean => {
    try {
      return write(part) !== '';
    } catch {
      return false; // The partial copy lists this part as omitted.
    }
  };
  const isCollection = Array.isArray(value) || types.isMap(value) || types.isSet(value);
  const isSplit = typeof value === 'object' && value !== null && !isCollection && !types.isProxy(value);
  return write(isSplit ? new Parts(value, isData) : value);
}

/** @throws {TypeError} it contains a class that is no longer registered */
export function fromPartialCopy(
  text: string,
  classes: ResultClasses,
  known: ClassFinder,
  onMissing: OnMissing,
): unknown {
  const revived: Parts[] = [];
  const value = fromTypedJson(text, classes, withFallback(known, copies(revived)));
  // Install the getters that throw for members that were not copied. This must follow deserialization, whose own
  // `instanceof` checks would otherwise throw.
  for (const parts of revived) guard(parts, onMissing);
  return value;
}

/**
 * Returns a `ClassFinder` that lets the serializer accept an instance of any class. It stores the instance's data
 * properties, and the names of the members left out ({@link Parts}). When deserializing, it appends each `Parts` object
 * to `revived`.
 */
function copies(revived: Parts[] = []): ClassFinder {
  const copy: KnownClass = {
    name: CLASS_NAME,
    store: (one) => ({
      ...(one instanceof Parts ? one : new Parts(one)),
    }),
    revive: (parts: Parts) => {
      revived.push(parts);
      return parts.data;
    },
  };
  return {
    // Do not copy a proxy: it may have properties that it does not enumerate.
    classOf: (one) => (types.isProxy(one) ? undefined : copy),
    named: (name) => (name === CLASS_NAME ? copy : undefined),
  };
}

function membersOf(instance: object): string[] {
  const members = Reflect.ownKeys(instance).filter(
    (key) => !Object.prototype.propertyIsEnumerable.call(instance, key),
  );
  for (
    let one = Reflect.getPrototypeOf(instance);
    one && Reflect.getPrototypeOf(one);
    one = Reflect.getPrototypeOf(one)
  )
    members.push(...Reflect.ownKeys(one));
  return [...new Set(members.map(String))];
}

/** Changes a deserialized copy so that reading a member that was not copied throws the error from `onMissing`. */
function guard({ data, omitted, members }: Parts, onMissing: OnMissing): void {
  const fail = (what: string): never => {
    throw onMissing(what);
  };
  for (const key of omitted)
    Object.defineProperty(data, key, { enumerable: true, configurable: true, get: () => fail(`"${key}"`) });
  if (!members) return;
  const prototype = new Proxy(
    {},
    {
      get: (target, key, self): unknown =>
        members.includes(String(key)) ? fail(`"${String(key)}"`) : Reflect.get(target, key, self),
      has: (target, key) => members.includes(String(key)) || key in target,
      getPrototypeOf: () => fail('its class'), // `instanceof` triggers this trap
    },
  );
  Object.setPrototypeOf(data, prototype);
}

// Serializes values as JSON that preserves their types, such as Date, bigint, Map and registered classes. results.ts
// uses it for stored results, and record-identity.ts for fingerprints.

import { warnOnce, types } from '../../core/index.js';
import { adviceFor, classNameOf, consistsOfProperties } from '../result-classes/advice.js';
import { hasPrivateFields, mayHideState } from '../result-classes/hidden-state.js';
import type { ClassFinder } from '../result-classes/known-class.js';
import { Branch, foldTree, writeJson } from './fold-tree.js';

/**
 * The classes whose instances can be stored. Each entry's name is written into the records.
 *
 * You may rename a class. If you rename its entry here, older records cannot be read any more.
 *
 * @example
 * class Receipt {
 *   constructor(readonly number: number) {}
 * }
 * const classes: ResultClasses = { Receipt: { type: Receipt } };
 * await idempotency.runOnce('payout:42', { classes }, () => new Receipt(7)); // later callers get a Receipt, too
 */
export type ResultClasses = Readonly<Record<string, ResultClass>>;

/** How instances of one class are stored and revived. */
export interface ResultClass<T = unknown> {
  readonly type: abstract new (...args: never[]) => T;
  /**
   * What to store of an instance. It may contain everything that a result may contain. Default: its own enumerable
   * properties.
   */
  readonly store?: (instance: T) => unknown;
  /**
   * Creates an instance from the stored value. Default: an object of the class with these properties, created without
   * its constructor.
   */
  readonly revive?: (stored: never) => T;
}

export type Json = null | boolean | number | string | readonly Json[] | { readonly [key: string]: Json };

/**
 * The property that tags a type which JSON lacks: a date is written as `{ "$": "date", "v": 1700000000123 }`. The code
 * below calls such a value "marked". A plain object that has the key `$` itself is marked, too.
 */
const MARK = '$';
/** JSON text without this substring contains no marked value. */
const MARKED = JSON.stringify(MARK);

export interface MarkingOptions {
  readonly classes?: ResultClasses;
  /** The classes that need no registration. With them, the value may also have cycles. */
  readonly known?: ClassFinder | undefined;
  /** Called with the names of classes that are not registered. Their instances will come back as plain objects. */
  readonly onPlain?: (className: string) => void;
  /**
   * The value will be replayed. So an instance is rejected unless its class is registered: a plain object in its place
   * would have no methods, and a serializer would not know what to hide.
   */
  readonly toReturn?: boolean;
  /** Throws at the first unregistered instance, without advice. */
  readonly failFast?: boolean;
  /**
   * The value will only be compared. So an instance of any class is accepted, unless it may have hidden state: two
   * different instances would then look the same.
   */
  readonly toCompare?: boolean;
  /** The most characters that the text may have. The rest of a longer value is not read. Default: as many as a string can hold. */
  readonly maxLength?: number;
  /** The option that sets `maxLength`, for the error. */
  readonly limitedBy?: string;
}

/**
 * Like `JSON.stringify()`, for more types: undefined, NaN, -0, bigint, Date, Buffer and typed arrays, Map, Set, and instances of registered
 * classes, at any depth. Other instances become plain objects, through their `toJSON()` if they have one.
 *
 * @throws {UnstorableError} the value contains a function, a symbol, a promise or a stream, or a cycle without `known`
 * @throws {RangeError} the text would be longer than `maxLength`
 */
export function toTypedJson(value: unknown, options: MarkingOptions = {}): string {
  let marking = new Marking(options, options.known && new Set());
  let json = marking.mark(value);
  if (marking.repeated.size > 0) {
    // Earlier releases cannot read references, so a value that they can read repeats its shared parts instead.
    marking = new Marking(options, undefined, marking.needsReferences ? marking.repeated : undefined);
    json = marking.mark(value);
  }
  const text = marking.depth <= NATIVE_DEPTH ? JSON.stringify(json) : writeJson(json);
  requireLength(text.length, options);
  return text;
}

/** @throws {UnstorableError} the text contains a class that is not registered, or something that only a newer version knows */
export function fromTypedJson(text: string, classes: ResultClasses = {}, known?: ClassFinder): unknown {
  const json = JSON.parse(text) as Json;
  return text.includes(MARKED) ? new Unmarking(classes, known).unmark(json) : json;
}

/**
 * As {@link toTypedJson}, but returns the JSON value instead of its text.
 *
 * @throws {UnstorableError} as {@link toTypedJson}
 */
export function markedJson(value: unknown, options: MarkingOptions = {}): Json {
  return new Marking(options).mark(value);
}

/** True if this is the typed JSON of `undefined`. */
export function isUndefined(json: unknown): boolean {
  return typeof json === 'object' && json !== null && (json as Record<string, unknown>)[MARK] === 'undefined';
}

/** The value cannot be stored or revived. The message names the part and the reason. */
export class UnstorableError extends TypeError {
  override readonly name = 'UnstorableError';
}

/** `JSON.stringify()` is faster than {@link writeJson}, but recursive. It is safe up to this depth. */
const NATIVE_DEPTH = 100;
const WARNING_DEPTH = 1_000;
/** Stops an infinite value, such as a `toJSON()` that returns a new instance of its own class. */
const MAX_DEPTH = 50_000;
/** The maximum length of a string in V8. */
const MAX_LENGTH = 2 ** 29;
/**
 * Once the text is this long, the result for a repeated object is reused. Serializing it again would double the work with
 * each level of shared objects.
 */
const LENGTH_TO_REUSE = 100_000;

function requireLength(length: number, { maxLength = MAX_LENGTH, limitedBy }: MarkingOptions): void {
  const limit = Math.min(maxLength, MAX_LENGTH);
  if (length <= limit) return;
  const option = limitedBy && limit === maxLength ? `, which is all that ${limitedBy} leaves` : '';
  throw new RangeError(`It has more than ${limit} characters as JSON${option}.`);
}

type Marked = Json | Branch<unknown, Json>;

/** An object whose parts are being marked. */
interface Enclosing {
  /** The results of the parts that are done. Their number is the index of the current part. */
  readonly results: readonly Json[];
  /** The name of each part, or `'index'` for an array. Undefined if messages do not name the parts. */
  readonly names: readonly string[] | 'index' | undefined;
}

class Marking {
  /** The deepest nesting seen so far. */
  depth = 0;
  /** The objects that occur more than once. If there are any, the result is incomplete, and a second pass is needed. */
  readonly repeated = new Set<object>();
  /** The value has a cycle, or an instance of a known class. */
  needsReferences = false;
  /** The text has at least this many characters so far. */
  #length = 0;
  #finished: Map<object, { readonly json: Json; readonly length: number }> | undefined;
  /** The instances that are written as what `store` returns. */
  #stored: Set<object> | undefined;
  readonly #ids = new Map<object, number>();
  /** One instance of each class that has to be registered, by prototype. */
  readonly #missing = new Map<unknown, object>();
  #firstMissing: string | undefined;
  /** The objects that contain the current value, outermost first. If one of them is the value, it contains itself. */
  readonly #enclosing = new Map<object, Enclosing>();
  readonly #classes: readonly (readonly [name: string, rule: ResultClass])[];

  /**
   * @param seen makes this a first pass, which visits each object once and finds the repeated ones
   * @param shared the objects that are written once, and referenced from then on
   */
  constructor(
    private readonly options: MarkingOptions,
    private readonly seen?: Set<object>,
    private readonly shared?: ReadonlySet<object>,
  ) {
    this.#classes = Object.entries(options.classes ?? {});
  }

  mark(value: unknown): Json {
    const json = foldTree<unknown, Json>(value, (part) => this.#visit(part));
    if (this.#firstMissing)
      throw new UnstorableError(`${this.#firstMissing} ${adviceFor([...this.#missing.values()])}`);
    return json;
  }

  #count(characters: number): void {
    requireLength((this.#length += characters), this.options);
  }

  #visit(value: unknown): Marked {
    this.#count(typeof value === 'string' ? value.length + 2 : 1);
    switch (typeof value) {
      case 'string':
      case 'boolean':
        return value;
      case 'undefined':
        return { [MARK]: 'undefined' };
      case 'number':
        return Number.isFinite(value) && !Object.is(value, -0)
          ? value
          : marked('number', specialNumber(value));
      case 'bigint':
        return marked('bigint', String(value));
      case 'object':
        return value === null ? null : this.#object(value);
      default:
        throw this.#unstorable(`a ${typeof value}`);
    }
  }

  #object(value: object): Marked {
    if (this.seen?.has(value)) {
      this.repeated.add(value);
      this.needsReferences ||= this.#enclosing.has(value);
      return null;
    }
    const id = this.#ids.get(value);
    if (this.#enclosing.has(value) && (id === undefined || this.#isMadeFromItsParts(value)))
      throw this.#unstorable('a part of itself');
    if (id !== undefined) return marked('ref', id);
    const finished = this.#finished?.get(value);
    if (finished) {
      this.#count(finished.length);
      this.depth = Infinity; // It may be nested deeper here than where it was read.
      return finished.json;
    }
    const registered = this.#classOf(value);
    if (registered && (registered[1].store || !this.options.toCompare))
      return this.#instance(value, ...registered);
    if (Array.isArray(value)) return this.#branch(value, value, (items) => items, 'index');
    if (types.isDate(value)) return marked('date', Number.isNaN(value.getTime()) ? null : value.getTime());
    if (types.isMap(value)) return this.#branch(value, [...value], (entries) => marked('map', entries));
    if (types.isSet(value)) return this.#branch(value, [...value], (items) => marked('set', items));
    if (ArrayBuffer.isView(value) || types.isAnyArrayBuffer(value)) this.#count(value.byteLength);
    return bytesOf(value) ?? (isPlainObject(value) ? this.#plain(value) : this.#unregistered(value));
  }

  /** `revive` creates the instance from its finished parts, so a part must not refer back to the instance. */
  #isMadeFromItsParts(value: object): boolean {
    return this.#stored?.has(value) === true || this.#classOf(value)?.[1].revive !== undefined;
  }

  /** Marks `parts` as the contents of `value`, and then joins them. */
  #branch(
    value: object,
    parts: readonly unknown[],
    join: (parts: Json[]) => Json,
    names?: Enclosing['names'],
  ): Marked {
    const depth = this.#enclosing.size + 1;
    if (depth === WARNING_DEPTH + 1) warnOnce('VALUE_TOO_DEEP', { depth: WARNING_DEPTH, limit: MAX_DEPTH });
    if (depth > MAX_DEPTH) throw new UnstorableError(`it is nested deeper than ${MAX_DEPTH} levels.`);
    this.depth = Math.max(this.depth, depth);
    this.seen?.add(value);
    const id = this.shared?.has(value) ? this.#ids.size : undefined;
    if (id !== undefined) this.#ids.set(value, id);
    const lengthBefore = this.#length;
    if (typeof names === 'object') this.#count(names.reduce((sum, name) => sum + name.length, 0));
    const branch = new Branch<unknown, Json>(parts, (results) => {
      this.#enclosing.delete(value);
      const json = join(results);
      if (id !== undefined) return { [MARK]: 'shared', id, v: json };
      if (this.#length > LENGTH_TO_REUSE && !this.seen)
        (this.#finished ??= new Map()).set(value, { json, length: this.#length - lengthBefore });
      return json;
    });
    this.#enclosing.set(value, { results: branch.results, names });
    return branch;
  }

  #plain(value: object, wrap: (json: Json) => Json = (json) => json): Marked {
    const keys = Object.keys(value);
    const join = (values: Json[]): Json => {
      const json = objectOf(keys, values);
      return wrap(Object.hasOwn(json, MARK) ? marked('object', json) : json);
    };
    return this.#branch(value, Object.values(value), join, keys);
  }

  #classOf(value: object): readonly [name: string, rule: ResultClass] | undefined {
    return this.#classes.find(([, { type }]) => isExactly(value, type));
  }

  #instance(
    value: object,
    name: string,
    { store }: { readonly store?: ((instance: object) => unknown) | undefined },
  ): Marked {
    const wrap = (v: Json): Json => ({ [MARK]: 'class', name, v });
    if (!store) return this.#plain(value, wrap);
    (this.#stored ??= new Set()).add(value);
    return this.#branch(value, [store(value)], ([v]) => wrap(v as Json));
  }

  #unregistered(value: object): Marked {
    const isMissing = this.#missing.has(Object.getPrototypeOf(value));
    const known = isMissing ? undefined : this.options.known?.classOf(value);
    if (known) {
      this.needsReferences = true;
      return this.#instance(value, known.name, known);
    }
    const { toJSON } = value as { toJSON?: unknown };
    const name = classNameOf(value);
    if (isDeferredValue(value)) throw this.#unstorable(`a ${name}`);
    if (this.options.toReturn) return this.#noteMissing(value, name);
    if (typeof toJSON === 'function')
      return this.#branch(value, [toJSON.call(value)], ([json]) => json as Json);
    if (isLong(value)) return this.#plain(value);
    if (Object.keys(value).length === 0) throw this.#unstorable(`a ${name}, which shows no properties`);
    if (this.options.toCompare) this.#requireWhole(value, name);
    this.options.onPlain?.(name);
    return this.#plain(value);
  }

  /** Continues into the instance, so that one warning names all the classes to register. */
  #noteMissing(value: object, name: string): Marked {
    if (this.options.failFast) throw this.#unstorable(`a ${name}`);
    this.#firstMissing ??= this.#unstorable(`a ${name}, which would come back as a plain object`).message;
    this.#missing.set(Object.getPrototypeOf(value), value);
    return consistsOfProperties(value) ? this.#plain(value) : null;
  }

  /** Rejects an instance whose properties may not be all of its data. */
  #requireWhole(value: object, name: string): void {
    const registered = this.#classOf(value);
    if (!registered && mayHideState(value))
      throw this.#unstorable(`a ${name}, whose methods or getters may know more than its properties show`);
    if (registered && hasPrivateFields(registered[1].type))
      throw this.#unstorable(`a ${name} with private fields, registered without \`store\``);
  }

  #unstorable(what: string): UnstorableError {
    const path = [...this.#enclosing.values()].flatMap(({ results: { length: index }, names }) =>
      names === 'index' ? String(index) : (names?.[index] ?? []),
    );
    const where = path.length === 0 ? 'it' : `"${path.join('.')}"`;
    return new UnstorableError(
      `${where} is ${what}, and cannot be ${this.options.toCompare ? 'compared' : 'stored'}.`,
    );
  }
}

/** Whether an equal value can be revived from its typed JSON, with these classes only. */
export function isReturnable(value: unknown, classes: ResultClasses): boolean {
  try {
    new Marking({ classes, toReturn: true, failFast: true }).mark(value);
    return true;
  } catch {
    return false; // The reason does not matter to the caller.
  }
}

/** A 64-bit integer of the package `long`, as gRPC delivers it. Its properties are all of its data. */
export function isLong(value: object): boolean {
  return '__isLong__' in value;
}

/**
 * Promises, streams, iterators and observables. Their properties are internal state, not the values that they will
 * produce.
 */
function isDeferredValue(value: object): boolean {
  const methods = ['then', 'pipe', 'subscribe', 'next'];
  return (
    methods.some((name) => typeof (value as Readonly<Record<string, unknown>>)[name] === 'function') ||
    Symbol.asyncIterator in value
  );
}

function marked(kind: string, v: Json): Json {
  return { [MARK]: kind, v };
}

function specialNumber(value: number): string {
  return Object.is(value, -0) ? '-0' : String(value);
}

/** True for an object literal or an object without a prototype, also from another realm. False for a class instance. */
export function isPlainObject(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || prototype === Object.prototype || Object.getPrototypeOf(prototype) === null;
}

function isExactly(value: object, type: ResultClass['type']): boolean {
  return Object.getPrototypeOf(value) === (type as { readonly prototype: unknown }).prototype;
}

function bytesOf(value: object): Json | undefined {
  if (Buffer.isBuffer(value)) return marked('Buffer', value.toString('base64'));
  if (types.isAnyArrayBuffer(value)) return marked('ArrayBuffer', Buffer.from(value).toString('base64'));
  if (!types.isTypedArray(value) && !(value instanceof DataView)) return undefined;
  const { buffer, byteOffset, byteLength, constructor: type } = value;
  return marked(type.name, Buffer.from(buffer, byteOffset, byteLength).toString('base64'));
}

function objectOf<Value>(keys: readonly string[], values: readonly Value[]): Record<string, Value> {
  return Object.fromEntries(keys.map((key, i) => [key, values[i] as Value]));
}

type JsonObject = { readonly [key: string]: Json };

/** Called with a shared object before its properties are revived, so that they can refer back to it. */
type OnCreate = ((created: unknown) => void) | undefined;

class Unmarking {
  readonly #shared = new Map<Json | undefined, unknown>();
  readonly #instances: object[] = [];

  constructor(
    private readonly classes: ResultClasses,
    private readonly known: ClassFinder | undefined,
  ) {}

  unmark(root: Json): unknown {
    const value = foldTree<Json, unknown>(root, (json) => this.#visit(json));
    for (const instance of this.#instances) this.known?.noteReplayed?.(instance);
    return value;
  }

  /** Returns the value, or a {@link Branch} that makes it. */
  #visit(json: Json, onCreate?: OnCreate): unknown {
    if (typeof json !== 'object' || json === null) return json;
    if (Array.isArray(json)) {
      const branch = new Branch<Json, unknown>(json, (items) => items);
      onCreate?.(branch.results);
      return branch;
    }
    const object = json as JsonObject;
    return Object.hasOwn(object, MARK) ? this.#marked(object, onCreate) : plainFrom(object, onCreate);
  }

  #marked({ [MARK]: kind, name, id, v = null }: JsonObject, onCreate: OnCreate): unknown {
    switch (kind) {
      case 'undefined':
        return undefined;
      case 'number':
        return Number(v);
      case 'bigint':
        return BigInt(v as string);
      case 'date':
        return new Date((v as number | null) ?? NaN);
      case 'map':
        return filled(
          new Map(),
          v as Json[],
          (map, entry) => map.set(...(entry as [unknown, unknown])),
          onCreate,
        );
      case 'set':
        return filled(new Set(), v as Json[], (set, item) => set.add(item), onCreate);
      case 'object':
        return plainFrom(v as JsonObject, onCreate);
      case 'class':
        return this.#instance(name as string, v, onCreate);
      case 'shared':
        return this.#visit(v, (created) => this.#shared.set(id, created));
      case 'ref':
        if (this.#shared.has(v)) return this.#shared.get(v);
        throw new UnstorableError('The record refers to an object that it does not contain.');
      default:
        return bytesFrom(kind as string, Buffer.from(v as string, 'base64'));
    }
  }

  #instance(name: string, stored: Json, onCreate: OnCreate): Branch<Json, unknown> {
    const rule = this.#ruleOf(name);
    const created = (instance: unknown): unknown => {
      if (typeof instance === 'object' && instance !== null) this.#instances.push(instance);
      onCreate?.(instance);
      return instance;
    };
    if ('revive' in rule)
      return new Branch<Json, unknown>([stored], ([parts]) => created(rule.revive(parts as never)));
    const instance = created(rule.create()) as object;
    // The constructor of an entity may set defaults that the first result did not have.
    for (const key of Object.keys(instance)) Reflect.deleteProperty(instance, key);
    return new Branch<Json, unknown>([stored], ([properties]) =>
      withProperties(instance, properties as object),
    );
  }

  #ruleOf(name: string): { readonly create: () => object } | { readonly revive: (stored: never) => unknown } {
    const registered = Object.hasOwn(this.classes, name) ? this.classes[name] : undefined;
    if (registered?.revive) return { revive: (stored) => registered.revive?.(stored) };
    if (registered) return { create: () => Object.create(registered.type.prototype as object) as object };
    const known = this.known?.named(name);
    if (known) return known;
    throw new UnstorableError(
      `The class "${name}" is not registered here, so its instance cannot be made again.`,
    );
  }
}

function plainFrom(object: JsonObject, onCreate: OnCreate): Branch<Json, unknown> {
  const shared = onCreate && {};
  onCreate?.(shared);
  return new Branch<Json, unknown>(Object.values(object), (values) => {
    const properties = objectOf(Object.keys(object), values);
    return shared ? withProperties(shared, properties) : properties;
  });
}

function filled<Collection>(
  collection: Collection,
  items: readonly Json[],
  add: (collection: Collection, item: unknown) => unknown,
  onCreate: OnCreate,
): Branch<Json, unknown> {
  onCreate?.(collection);
  return new Branch<Json, unknown>(items, (values) => {
    for (const value of values) add(collection, value);
    return collection;
  });
}

/** Defines the properties, so that no setter runs. */
function withProperties(target: object, properties: object): object {
  return Object.defineProperties(target, Object.getOwnPropertyDescriptors(properties));
}

type View = new (buffer: ArrayBuffer) => object;

const VIEWS: ReadonlyMap<string, View> = new Map<string, View>(
  [
    Int8Array,
    Uint8Array,
    Uint8ClampedArray,
    Int16Array,
    Uint16Array,
    Int32Array,
    Uint32Array,
    Float32Array,
    Float64Array,
    BigInt64Array,
    BigUint64Array,
    DataView,
  ].map((view) => [view.name, view as View]),
);

function bytesFrom(kind: string, bytes: Buffer): unknown {
  if (kind === 'Buffer') return bytes;
  const copy = new Uint8Array(bytes).buffer;
  if (kind === 'ArrayBuffer') return copy;
  const View = VIEWS.get(kind);
  if (View) return new View(copy);
  throw new UnstorableError(`The record holds a value of kind "${kind}", which this version cannot read.`);
}

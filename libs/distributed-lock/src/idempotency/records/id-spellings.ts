// Lists the spellings of a request that have the same key, such as `42` and `'42'` for an id.
// nest/requests/equivalent-calls.ts computes their fingerprints, so that such a retry is not rejected as another
// request.

import { exactKey, keyPartText, spellingsOf, type KeyInput } from '../../core/index.js';
import type { ResultClasses } from '../result-classes/registered-classes.js';
import { TextTemplate, type Digest } from '../serialization/text-template.js';

type Path = readonly string[];
/** A path as a linked list. An array for each object would take more memory than the data. */
type Place = { readonly parent: Place; readonly name: string | number } | undefined;
interface IdOccurrence {
  readonly path: Path;
  readonly spellings: readonly unknown[];
}

/** Clients choose the data, and each occurrence multiplies the number of copies by about three. */
const MAX_OCCURRENCES = 3;
const MAX_DEPTH = 5;

/** One spelling of a request. With a `digest`, `data` has placeholders for the ids, and must be hashed through it. */
interface Respelled<T> {
  readonly data: T;
  readonly digest?: Digest;
}

/** The options of a method that let the user's code read its data. */
interface Readers {
  readonly fingerprint?: unknown;
  readonly classes?: ResultClasses | undefined;
}

/**
 * `data` with the ids of `key` in the other spellings that give the same key: `42` and `42n` for `'42'`. They share one
 * serialization, unless the user's code reads an id and so might treat a placeholder differently.
 */
export function* withRespelledIds<T extends object>(
  data: T,
  key: KeyInput,
  readers: Readers,
): Iterable<Respelled<T>> {
  const ids = idsIn(data, key);
  const copyWith = (values: readonly unknown[]): T =>
    ids.reduce((copy, { path }, i) => replaced(copy, path, values[i]) as T, data);
  const others = combinations(ids).slice(1); // The first has the original spellings.
  if (readers.fingerprint || ids.some(({ path }) => isConverted(data, path, readers))) {
    for (const values of others) yield { data: copyWith(values) };
    return;
  }
  const template = new TextTemplate();
  const withPlaceholders = copyWith(ids.map((_, i) => template.placeholder(i)));
  for (const values of others) yield { data: withPlaceholders, digest: template.digestWith(values) };
}

function combinations([id, ...rest]: readonly IdOccurrence[]): unknown[][] {
  return id ? id.spellings.flatMap((one) => combinations(rest).map((others) => [one, ...others])) : [[]];
}

/** True if an object on the path is serialized through its `toJSON()`, or through the `store` function of its class. */
function isConverted(holder: object, [name, ...rest]: Path, readers: Readers): boolean {
  if (name === undefined) return false;
  return (
    typeof Reflect.get(holder, 'toJSON') === 'function' ||
    Object.values(readers.classes ?? {}).some(
      ({ type, store }) => store && type.prototype === Reflect.getPrototypeOf(holder),
    ) ||
    isConverted(Reflect.get(holder, name) as object, rest, readers)
  );
}

/** Properties that the template names come first, then the shallowest. Others may equal an id by chance. */
function idsIn(data: object, input: KeyInput): IdOccurrence[] {
  const { key, template } = exactKey(input);
  const named: IdOccurrence[] = [];
  const others: IdOccurrence[] = [];
  const places = new Map<object, Place>([[data, undefined]]);
  for (const [object, parent] of places) {
    if (ArrayBuffer.isView(object)) continue;
    const path = pathTo(parent);
    const descends = path.length + 1 < MAX_DEPTH;
    for (const [name, value] of entriesOf(object)) {
      if (descends && typeof value === 'object' && value !== null && !places.has(value))
        places.set(value, { parent, name });
      const found = template.includes(`${name}>`) ? named : others;
      const text = found.length < MAX_OCCURRENCES ? keyPartText(value, key) : null;
      const spellings = text === null ? [] : [...new Set([value, ...valuesWithText(text)])];
      if (spellings.length > 1) found.push({ path: [...path, String(name)], spellings });
    }
  }
  return [...named, ...others].slice(0, MAX_OCCURRENCES);
}

function pathTo(place: Place): Path {
  return place ? [...pathTo(place.parent), String(place.name)] : [];
}

/** Works like `Object.entries()`, without a list of them all. */
function* entriesOf(object: object): Iterable<[string | number, unknown]> {
  for (const name of Array.isArray(object) ? object.keys() : Object.keys(object))
    yield [name, Reflect.get(object, name)];
}

function valuesWithText(text: string): unknown[] {
  const typed = [Number(text), text === 'true', ...(/^-?\d+$/.test(text) ? [BigInt(text)] : [])];
  return [...spellingsOf(text), ...typed.filter((value) => String(value) === text)];
}

function replaced(holder: unknown, [name, ...rest]: Path, value: unknown): unknown {
  if (name === undefined) return value;
  const properties = holder as Readonly<Record<string, unknown>>;
  const inner = replaced(properties[name], rest, value);
  if (Array.isArray(holder)) return Object.assign(Array.from(holder), { [name]: inner });
  return Object.setPrototypeOf({ ...properties, [name]: inner }, Reflect.getPrototypeOf(properties));
}

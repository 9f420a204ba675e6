// Joins pieces of JSON text, for the writer in typed-json.ts.
//
// All code here uses string concatenation instead of `Array.join()`, which would copy the text of the inner levels
// again at each level of nesting.

/** Any character that `JSON.stringify()` may escape: a control character, a quote, a backslash or a surrogate. */
const NEEDS_ESCAPE = /[^ !#-[\]-\ud7ff\ue000-\uffff]/;
const STARTS_WITH_DIGIT = /^\d/;
/**
 * The longest string that `flattened()` copies into one contiguous piece. Longer strings are left alone, so that nested
 * arrays are not copied again at each level.
 */
const MAX_FLATTENED_LENGTH = 100_000;
const ITEMS_PER_CHUNK = 64;
/**
 * Bounds the cache of `ObjectLayout`s. It is cleared when the quoted keys of all cached layouts exceed this many
 * characters.
 */
const MAX_CACHED_LENGTH = 50_000;
const MAX_LAYOUTS_PER_KEY = 16;

/** Returns the same as `JSON.stringify()`, which is slower for a short string. */
export function stringText(value: string): string {
  return NEEDS_ESCAPE.test(value) ? JSON.stringify(value) : '"' + value + '"';
}

/**
 * Returns `text`, stored in one piece. V8 keeps a concatenated string as a tree of its pieces until something reads it.
 * That tree is many times as large as the text, and each garbage collection copies it.
 */
export function flattened(text: string): string {
  if (text.length <= MAX_FLATTENED_LENGTH) Buffer.byteLength(text);
  return text;
}

/**
 * Builds the JSON text of an array from the texts of its items. Each chunk of items is copied into one contiguous
 * string (see {@link flattened}), so that a long array costs no more per item than a short one.
 */
export class ArrayText {
  #chunks = '[';
  #latest = '';
  #count = 0;

  add(item: string): void {
    this.#latest += this.#count === 0 ? item : ',' + item;
    this.#count += 1;
    if (this.#count % ITEMS_PER_CHUNK !== 0) return;
    this.#chunks += flattened(this.#latest);
    this.#latest = '';
  }

  get text(): string {
    return this.#chunks + this.#latest + ']';
  }
}

/**
 * The precomputed JSON text and order of an object's keys. Objects with the same keys share one instance, so that the
 * keys are quoted and sorted only once.
 */
export class ObjectLayout {
  /** The cached layouts, by their first key. */
  static readonly #cache = new Map<string | undefined, ObjectLayout[]>();
  static #cachedLength = 0;

  static of(keys: readonly string[]): ObjectLayout {
    const similar = ObjectLayout.#cache.get(keys[0]) ?? [];
    for (const layout of similar) if (layout.#hasKeys(keys)) return layout;
    const layout = new ObjectLayout(keys);
    ObjectLayout.#cache.set(keys[0], [layout, ...similar.slice(0, MAX_LAYOUTS_PER_KEY - 1)]);
    for (const label of layout.#labels) ObjectLayout.#cachedLength += label.length;
    if (ObjectLayout.#cachedLength > MAX_CACHED_LENGTH) {
      ObjectLayout.#cache.clear();
      ObjectLayout.#cachedLength = 0;
    }
    return layout;
  }

  /** The total length of the keys. */
  readonly keysLength: number = 0;
  /** Each key in quotes, with its colon. */
  readonly #labels: string[] = [];
  /** Each key in quotes, with a leading comma and its colon. Used for every property but the first. */
  readonly #laterLabels: string[] = [];
  /** The order in which the properties are written, as indexes into `keys`. Computed on first use. */
  #order: readonly number[] | undefined;
  #sortedOrder: readonly number[] | undefined;

  private constructor(readonly keys: readonly string[]) {
    for (const key of keys) {
      const label = `${stringText(key)}:`;
      this.keysLength += key.length;
      this.#labels.push(label);
      this.#laterLabels.push(`,${label}`);
    }
  }

  #hasKeys(keys: readonly string[]): boolean {
    return keys.length === this.keys.length && keys.every((key, i) => key === this.keys[i]);
  }

  /**
   * @param values the text of each key's value
   * @param isSorted orders the keys by UTF-16 code units, as RFC 8785 does. Otherwise as `JSON.stringify()` does
   * @param omitted properties whose value has this text are left out
   */
  textOf(values: readonly string[], isSorted: boolean, omitted: string | undefined): string {
    const order = isSorted
      ? (this.#sortedOrder ??= sortedOrder(this.keys))
      : (this.#order ??= propertyOrder(this.keys));
    let text = '{';
    let labels = this.#labels;
    for (const i of order) {
      if (values[i] === omitted) continue;
      text += (labels[i] as string) + (values[i] as string);
      labels = this.#laterLabels;
    }
    return text + '}';
  }
}

function sortedOrder(keys: readonly string[]): number[] {
  return keys.map((_, i) => i).sort((a, b) => ((keys[a] as string) < (keys[b] as string) ? -1 : 1));
}

/**
 * Returns the indexes of `keys` in the order in which an ordinary object lists them: integer keys first. A proxy may
 * list its keys in another order, but must serialize to the same text as an ordinary object.
 */
function propertyOrder(keys: readonly string[]): number[] {
  if (!keys.some((key) => STARTS_WITH_DIGIT.test(key))) return keys.map((_, i) => i);
  return Object.values(Object.fromEntries(keys.map((key, i) => [key, i])));
}

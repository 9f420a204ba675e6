// Joins pieces of JSON text, for the writer in typed-json.ts.
//
// All of it concatenates. `join()` would copy the text of the inner levels again at each level of nesting.

/** Any character that `JSON.stringify()` may escape: a control character, a quote, a backslash or a surrogate. */
const NEEDS_ESCAPE = /[^ !#-[\]-\ud7ff\ue000-\uffff]/;
const STARTS_WITH_DIGIT = /^\d/;
/** A longer text is not flattened, so that nested lists are not copied again at each level. */
const MAX_FLATTENED_LENGTH = 100_000;
const ITEMS_PER_CHUNK = 64;
/** The most characters that the labels of all cached layouts may have. */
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

/** Collects the items of an array. It flattens them in chunks, so that a long array costs no more per item than a short one. */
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

/** The keys of an object, quoted and ordered. Objects with the same keys share one layout, so that this work is done once. */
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
  /** The same, after a comma. */
  readonly #laterLabels: string[] = [];
  /** Indexes into `keys`, in the order of the text. */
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
 * The indexes of `keys` in the order of an ordinary object, integer keys first. A proxy may list its keys in another
 * order, and must get the same text.
 */
function propertyOrder(keys: readonly string[]): number[] {
  if (!keys.some((key) => STARTS_WITH_DIGIT.test(key))) return keys.map((_, i) => i);
  return Object.values(Object.fromEntries(keys.map((key, i) => [key, i])));
}

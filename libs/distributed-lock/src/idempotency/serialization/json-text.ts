// Joins pieces of JSON text, for the writer in typed-json.ts.
//
// All code here uses string concatenation instead of `Array.join()`, which would copy the text of the inner levels
// again at each level of nesting.

import { compact, concat, enclose, shareable, type Text } from './rope.js';

/** Any character that `JSON.stringify()` may escape: a control character, a quote, a backslash or a surrogate. */
const NEEDS_ESCAPE = /[^ !#-[\]-\ud7ff\ue000-\uffff]/;
const STARTS_WITH_DIGIT = /^\d/;
/** A longer string is not copied into the text around it. */
const MAX_COPIED_LENGTH = 2_000;
/** An object with more keys is a table, such as rows by their ids. No other object is likely to have its layout. */
const MAX_CACHED_KEYS = 1_000;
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

/** As {@link stringText}, for a value, which may be long and occur many times. */
export function stringValueText(value: string): Text {
  const isCopied = value.length <= MAX_COPIED_LENGTH || NEEDS_ESCAPE.test(value);
  return isCopied ? stringText(value) : enclose('"', shareable(value), '"');
}

/** A faster `concat()` for a text that is passed to `concat()` next, which then checks its length. */
function prefixed(prefix: string, text: Text): Text {
  return typeof text === 'string' ? prefix + text : concat(prefix, text);
}

/** Builds the JSON text of an array from the texts of its items. */
export class ArrayText {
  #text: Text | undefined;

  add(item: Text): void {
    this.#text = this.#text === undefined ? prefixed('[', item) : concat(this.#text, prefixed(',', item));
  }

  /** In a deeply nested value, thousands of arrays may be unfinished at once. Each must then take little memory. */
  compact(): void {
    if (this.#text !== undefined) compact(this.#text);
  }

  get text(): Text {
    return this.#text === undefined ? '[]' : concat(this.#text, ']');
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
    if (keys.length > MAX_CACHED_KEYS) return new ObjectLayout(keys);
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
  /** Each key in quotes, with its colon. Empty if the layout is not cached. */
  readonly #labels: string[] = [];
  /** Each key in quotes, with a leading comma and its colon. Used for every property but the first. */
  readonly #laterLabels: string[] = [];
  /** The order in which the properties are written, as indexes into `keys`. Computed on first use. */
  #order: readonly number[] | undefined;
  #sortedOrder: readonly number[] | undefined;

  private constructor(readonly keys: readonly string[]) {
    for (const key of keys) {
      this.keysLength += key.length;
      if (keys.length > MAX_CACHED_KEYS) continue;
      const label = `${stringText(key)}:`;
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
  textOf(values: readonly Text[], isSorted: boolean, omitted: string | undefined): Text {
    const order = isSorted
      ? (this.#sortedOrder ??= sortedOrder(this.keys))
      : (this.#order ??= propertyOrder(this.keys));
    let text: Text = '{';
    let labels = this.#labels;
    for (const i of order) {
      const value = values[i] as Text;
      if (typeof value === 'string' && value === omitted) continue;
      const label =
        labels[i] ?? `${labels === this.#labels ? '' : ','}${stringText(this.keys[i] as string)}:`;
      text = concat(text, prefixed(label, value));
      labels = this.#laterLabels;
    }
    return concat(text, '}');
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

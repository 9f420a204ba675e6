// Joins pieces of JSON text, for the writer in typed-json.ts.
//
// All of it concatenates. `join()` would copy the text of the inner levels again at each level of nesting.

/** Any character that `JSON.stringify()` may escape: a control character, a quote, a backslash or a surrogate. */
const NEEDS_ESCAPE = /[^ !#-[\]-\ud7ff\ue000-\uffff]/;
const STARTS_WITH_DIGIT = /^\d/;

/** Returns the same as `JSON.stringify()`, which is slower for a short string. */
export function stringText(value: string): string {
  return NEEDS_ESCAPE.test(value) ? JSON.stringify(value) : `"${value}"`;
}

export function arrayText(items: readonly string[]): string {
  let text = '[';
  for (let i = 0; i < items.length; i += 1) text += i === 0 ? (items[i] as string) : `,${items[i] as string}`;
  return `${text}]`;
}

/** The keys of an object, quoted and ordered. The rows of a list share one layout, so that this work is done once. */
export class ObjectLayout {
  /** The total length of the keys. */
  readonly keysLength: number = 0;
  /** Each key in quotes, with its colon. */
  readonly #labels: string[] = [];
  /** Indexes into `keys`, in the order of the text. */
  readonly #order: readonly number[];

  /** @param isSorted orders the keys by UTF-16 code units, as RFC 8785 does. Otherwise as `JSON.stringify()` does */
  constructor(
    readonly keys: readonly string[],
    isSorted: boolean,
  ) {
    for (const key of keys) {
      this.keysLength += key.length;
      this.#labels.push(`${stringText(key)}:`);
    }
    this.#order = isSorted ? sortedOrder(keys) : propertyOrder(keys);
  }

  hasKeys(keys: readonly string[]): boolean {
    return keys.length === this.keys.length && keys.every((key, i) => key === this.keys[i]);
  }

  /**
   * @param values the text of each key's value
   * @param omitted properties whose value has this text are left out
   */
  textOf(values: readonly string[], omitted: string | undefined): string {
    let text = '{';
    let separator = '';
    for (const i of this.#order) {
      if (values[i] === omitted) continue;
      text += separator + (this.#labels[i] as string) + (values[i] as string);
      separator = ',';
    }
    return `${text}}`;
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

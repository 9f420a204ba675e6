// Hashes many variants of one large value that differ in a few primitives, and serializes it only once.

import { newOwnerId, sha256OfChunks } from '../../core/index.js';
import { chunksOf, type Text } from './rope.js';
import { toTypedJson } from './typed-json.js';

/** Returns the SHA-256 of a value's canonical text. It calls `serialize` unless it knows that text. */
export type Digest = (serialize: () => Text) => string;

export class TextTemplate {
  /** Random, so that no data contains it. */
  readonly #prefix = newOwnerId();
  /** The text in order. A number stands for the placeholder with that index. */
  #pieces: readonly (string | number)[] | undefined;

  /** Stands in the serialized value for the primitive with this index. */
  placeholder(index: number): string {
    return `${this.#prefix}:${index}`;
  }

  /** The digest of the variant that has `values` instead of the placeholders. */
  digestWith(values: readonly unknown[]): Digest {
    return (serialize) => {
      this.#pieces ??= this.#split(serialize());
      return sha256OfChunks(
        this.#pieces.map((one) => (typeof one === 'string' ? one : toTypedJson(values[one]))),
      );
    };
  }

  /** A short string is never cut across two chunks. */
  #split(text: Text): (string | number)[] {
    const placeholder = new RegExp(`"${this.#prefix}:(\\d+)"`);
    return [...chunksOf(text)].flatMap((chunk) =>
      chunk.split(placeholder).map((piece, i) => (i % 2 === 0 ? piece : Number(piece))),
    );
  }
}

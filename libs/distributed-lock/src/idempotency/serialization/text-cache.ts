// Keeps the texts of some objects of one large value, so that typed-json.ts need not write them at each occurrence.
//
// Without it, each level of shared objects would double the work. Keeping every text would take many times the memory
// of the value, although most values share nothing.

import { textOf, type Piece } from './json-text.js';
import { shareable, type Text } from './rope.js';
import { pieceOf } from './type-tags.js';

/** Writing an object again never takes more work than this, counted in characters. */
const MAX_REPEATED_WORK = 500;

export class TextCache {
  readonly #texts = new Map<object, Text>();
  /** How many characters of the output so far belong to cached texts. */
  covered = 0;

  reuse(value: object): Text | undefined {
    const text = this.#texts.get(value);
    if (text !== undefined) this.covered += text.length - 1;
    return text;
  }

  /**
   * Keeps the text of an object that took much work. It also keeps a sample of the others, which soon includes an object
   * that occurs often. Returns the piece to use.
   *
   * @param work the object's characters, without those of its cached parts
   * @param outputLength the characters of the output so far
   */
  offer(value: object, piece: Piece, work: number, outputLength: number): Piece {
    if (work < MAX_REPEATED_WORK && this.#texts.size * MAX_REPEATED_WORK >= outputLength) return piece;
    const kept = shareable(textOf(piece));
    this.#texts.set(value, kept);
    this.covered += work;
    return work < MAX_REPEATED_WORK ? piece : pieceOf(kept);
  }
}

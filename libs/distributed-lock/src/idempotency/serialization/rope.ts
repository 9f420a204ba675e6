// Builds a long text from many short pieces, for json-text.ts and typed-json.ts.
//
// V8 keeps a concatenated string as a tree of its pieces until something reads it. For JSON, that tree is up to 30
// times as large as the text. A rope keeps the text in contiguous chunks instead, and can be hashed chunk by chunk.

/** A text is a string until it has this many characters. */
const CHUNK_LENGTH = 4_096;
/** To copy a shorter text costs about as much as to refer to it. */
const MIN_SHARED_LENGTH = 128;

export type Text = string | Rope;
type Chunks = string | readonly Chunks[];

/** An immutable text. New pieces join `head` or `tail`, until that is long enough to become a chunk. */
class Rope {
  constructor(
    readonly head: string,
    readonly chunks: Chunks,
    readonly tail: string,
    readonly length: number,
  ) {}
}

export function concat(left: Text, right: Text): Text {
  // The common case stands alone, so that V8 inlines it.
  if (typeof left !== 'string' || typeof right !== 'string') return concatWithRope(left, right);
  const text = left + right;
  return text.length < CHUNK_LENGTH ? text : shareable(text);
}

function concatWithRope(left: Text, right: Text): Rope {
  if (typeof left === 'string') return prepend(left, right as Rope);
  if (typeof right === 'string') return append(left, right);
  const chunks = [left.chunks, flattened(left.tail + right.head), right.chunks];
  return new Rope(left.head, chunks, right.tail, left.length + right.length);
}

export function enclose(opening: string, text: Text, closing: string): Text {
  return concat(concat(opening, text), closing);
}

function append({ head, chunks, tail, length }: Rope, piece: string): Rope {
  const end = tail + piece;
  return end.length < CHUNK_LENGTH
    ? new Rope(head, chunks, end, length + piece.length)
    : new Rope(head, [chunks, flattened(end)], '', length + piece.length);
}

function prepend(piece: string, { head, chunks, tail, length }: Rope): Rope {
  const start = piece + head;
  return start.length < CHUNK_LENGTH
    ? new Rope(start, chunks, tail, length + piece.length)
    : new Rope('', [flattened(start), chunks], tail, length + piece.length);
}

/** Returns the same text in a form that {@link concat} refers to and does not copy, however often it occurs. */
export function shareable(text: Text): Text {
  compact(text);
  if (typeof text !== 'string') return new Rope('', [text.head, text.chunks, text.tail], '', text.length);
  return text.length < MIN_SHARED_LENGTH ? text : new Rope('', text, '', text.length);
}

/** Frees V8's tree of the pieces of a text that will be kept for a while. */
export function compact(text: Text): void {
  if (typeof text === 'string') return void flattened(text);
  flattened(text.head);
  flattened(text.tail);
}

/** The text in order. It is cut only between the pieces that were joined, and so never within a surrogate pair. */
export function* chunksOf(text: Text): Iterable<string> {
  const pending: Chunks[] = typeof text === 'string' ? [text] : [text.tail, text.chunks, text.head];
  for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
    if (typeof next !== 'string') pending.push(...[...next].reverse());
    else if (next !== '') yield next;
  }
}

export function stringOf(text: Text): string {
  return typeof text === 'string' ? flattened(text) : [...chunksOf(text)].join('');
}

/** Reading a string makes V8 store it in one piece. */
function flattened(text: string): string {
  Buffer.byteLength(text);
  return text;
}

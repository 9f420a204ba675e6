/** A place in a text file, counted from 1. `column` counts characters, as editors do. */
export interface Position {
  readonly line: number;
  readonly column: number;
}

const LINE_END = /\r\n|\n|\r/;

/** The position of an offset, as an editor shows it. */
export function positionIn(text: string, offset: number): Position {
  const lines = text.slice(0, offset).split(LINE_END);
  return { line: lines.length, column: [...(lines.at(-1) as string)].length + 1 };
}

/** The text cannot be used, because of what stands at `offset`. */
export class ContentError extends Error {
  override readonly name = 'ContentError';

  constructor(
    readonly offset: number,
    message: string,
  ) {
    super(message);
  }
}

import { CsvError, parse, type Options } from 'csv-parse/sync';

import { ContentError } from './source-text.js';

/** One record of a CSV text. Offsets count characters (UTF-16 units) from the start of the text. */
export interface CsvRecord {
  readonly fields: readonly string[];
  readonly start: number;
  /** Behind the last field, before the line end. */
  readonly end: number;
}

const OPTIONS: Options = {
  record_delimiter: ['\r\n', '\n', '\r'],
  relax_column_count: true, // whoever knows the columns counts them
  trim: true,
};

const QUOTE_PROBLEMS: Readonly<Record<string, string>> = {
  CSV_QUOTE_NOT_CLOSED: 'the quote that opens here is never closed',
  CSV_INVALID_CLOSING_QUOTE: 'behind the closing quote there must be a delimiter or the end of the line',
  CSV_NON_TRIMABLE_CHAR_AFTER_CLOSING_QUOTE:
    'behind the closing quote there must be a delimiter or the end of the line',
  INVALID_OPENING_QUOTE: 'a quote inside of a field needs quotes around the field, and must be doubled',
};

/**
 * Passes each record to `visit` and retains none, so a large file costs only what the caller stores.
 *
 * @throws {ContentError} at the first field whose quotes are wrong
 */
export function forEachRecord(
  text: string,
  from: number,
  delimiter: string,
  visit: (record: CsvRecord) => void,
): void {
  const bytes = Buffer.from(text.slice(from));
  const locate = recordLocator(from, bytes);
  try {
    parse(bytes, {
      ...OPTIONS,
      delimiter,
      on_record: (fields, { bytes: endByte }) => {
        visit({ fields, ...locate(endByte) });
        return null;
      },
    });
  } catch (error) {
    if (!(error instanceof CsvError)) throw error;
    const { bytes: endOfLastRecord, index } = error as CsvError & { bytes: number; index: number };
    locate(endOfLastRecord);
    const rest = locate(bytes.length);
    throw new ContentError(
      fieldOffsets(text, rest, delimiter)[index] ?? rest.start,
      QUOTE_PROBLEMS[error.code] ?? error.message,
    );
  }
}

export type Place = Pick<CsvRecord, 'start' | 'end'>;

/** The parser counts bytes, and only the end of each record. Each call gives the place of the stretch up to `endByte`. */
function recordLocator(from: number, bytes: Buffer): (endByte: number) => Place {
  let fromByte = 0;
  return (endByte) => {
    const stretch = bytes.toString('utf8', fromByte, endByte);
    const start = from + (/^[\r\n]+/.exec(stretch)?.[0].length ?? 0);
    const end = from + stretch.replace(/[\r\n]+$/, '').length;
    fromByte = endByte;
    from += stretch.length;
    return { start, end };
  };
}

/** Where each field begins, its quote included: behind a delimiter outside of quotes. A doubled quote closes and opens. */
export function fieldOffsets(text: string, { start, end }: Place, delimiter: string): number[] {
  const offsets = [start];
  let quoted = false;
  for (let i = start; i < end; i += 1) {
    if (text[i] === '"') quoted = !quoted;
    else if (text[i] === delimiter && !quoted) offsets.push(i + 1);
  }
  return offsets;
}

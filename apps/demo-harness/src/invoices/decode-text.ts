export interface DecodedText {
  /** Without its byte order mark. */
  readonly text: string;
  /** Why the file has no text. */
  readonly problem?: string;
}

/** How .xlsx and .ods files begin, and how .xls files do. */
const WORKBOOK = /^(504b0304|d0cf11e0)/;
/** UTF-16 without a byte order mark can be valid UTF-8. It begins with two characters of which one byte is zero. */
const UTF_16 = /^(..00..00|00..00..)/;
const NOT_UTF_8 = 'this file has another encoding; save it as UTF-8';

const decoder = new TextDecoder('utf-8', { fatal: true });

export function decodeText(bytes: Buffer): DecodedText {
  const start = bytes.toString('hex', 0, 4);
  if (WORKBOOK.test(start)) return { text: '', problem: 'this is a workbook or an archive; save it as CSV' };
  if (UTF_16.test(start)) return { text: '', problem: NOT_UTF_8 };
  try {
    return { text: decoder.decode(bytes) };
  } catch {
    return { text: '', problem: NOT_UTF_8 };
  }
}

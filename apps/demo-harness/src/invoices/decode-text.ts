import { isUtf8 } from 'node:buffer';

// Some releases of Node decode Windows-1252 as Latin-1, which loses the euro sign and the curly quotes.
import iconv from 'iconv-lite';

export interface DecodedText {
  /** Without its byte order mark. */
  readonly text: string;
  /** Why the text cannot be trusted, and where. */
  readonly problem?: { readonly offset: number; readonly message: string };
}

/** How .xlsx and .ods files begin, and how .xls files do. */
const WORKBOOK = /^(504b0304|d0cf11e0)/;
/** A byte order mark, or two ASCII characters. */
const UTF_16LE = /^(fffe|..00..00)/;
const UTF_16BE = /^(feff|00..00..)/;

/** Decodes UTF-8, UTF-16 or Windows-1252, whichever the bytes are. */
export function decodeText(bytes: Buffer): DecodedText {
  const start = bytes.toString('hex', 0, 4);
  if (WORKBOOK.test(start))
    return { text: '', problem: { offset: 0, message: 'this is a workbook or an archive; save it as CSV' } };
  if (UTF_16LE.test(start)) return { text: iconv.decode(bytes, 'utf16-le') };
  if (UTF_16BE.test(start)) return { text: iconv.decode(bytes, 'utf16-be') };
  const text = iconv.decode(bytes, 'utf8');
  if (isUtf8(bytes)) return { text };
  const hasUtf8 = start.startsWith('efbbbf') || /[^\p{ASCII}\uFFFD]/u.test(text);
  if (!hasUtf8) return { text: iconv.decode(bytes, 'windows-1252') };
  const message = 'the file mixes UTF-8 with another encoding; save it as UTF-8';
  return { text, problem: { offset: text.indexOf('\uFFFD'), message } };
}

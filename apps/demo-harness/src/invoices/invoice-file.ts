import { readFileSync } from 'node:fs';

import {
  amountLeft,
  PaymentCellError,
  type ExtraCell,
} from '../../../demo-billing/src/sample-data/exported-payments.js';
import { InputError } from '../command-line/input-error.js';
import { amountReader, type DecimalMark } from './amounts.js';
import { FieldError } from './columns.js';
import { decodeText } from './decode-text.js';
import { dateReader, type DateOrder } from './due-dates.js';
import { parseInvoiceLine, type InvoiceLine } from './invoice-line.js';
import { readTable, type InvoiceRow } from './invoice-table.js';
import { ContentError, positionIn } from './source-text.js';

/** How a file writes amounts and dates. Needed only if its values are ambiguous. */
export interface FileConventions {
  readonly decimalMark?: DecimalMark;
  readonly dateOrder?: DateOrder;
}

interface ReadOptions extends FileConventions {
  /** Called with the number of rows that were skipped because they are not due, if there are any. */
  readonly onSkipped?: (count: number) => void;
  /** Called with the number of invoices of which only the rest is due, if there are any. */
  readonly onPartlyPaid?: (count: number) => void;
  /** Called with the names of the columns that were not read, if there are any. One may hold payments. */
  readonly onIgnored?: (headers: string[]) => void;
}

/**
 * Returns the due invoices of a CSV file, as spreadsheets save it. One invalid row rejects the whole file.
 *
 * @throws {InputError} `file:line:column: what is wrong`
 */
export function readInvoiceFile(file: string, options: ReadOptions = {}): InvoiceLine[] {
  const { text, problem } = decodeText(readBytes(file));
  if (problem) throw inputError(file, text, 0, problem);
  try {
    return parseInvoices(text, options);
  } catch (error) {
    throw error instanceof ContentError ? inputError(file, text, error.offset, error.message) : error;
  }
}

function parseInvoices(
  text: string,
  { decimalMark, dateOrder, onSkipped, onPartlyPaid, onIgnored }: ReadOptions,
): InvoiceLine[] {
  const table = readTable(text);
  const { rows } = table;
  const readAmount = amountReader(rows, table.delimiter, decimalMark);
  const readDate = dateReader(
    rows.map((row) => row.due_date),
    dateOrder,
  );
  const rowWithId = new Map<string, InvoiceRow>();
  let partlyPaid = 0;
  const invoices = rows.flatMap((row) => {
    try {
      const earlier = rowWithId.get(row.id);
      if (earlier) {
        const { line } = positionIn(text, table.offsetOf(earlier, 'id'));
        throw new FieldError('id', `"${row.id}" was used before, in line ${line}`);
      }
      rowWithId.set(row.id, row);
      if (!row.isDue) return [];
      const invoice = parseInvoiceLine({ ...row, amount: readAmount(row), due_date: readDate(row.due_date) });
      const amountMinor = amountLeft(invoice, row.payments, (cell) =>
        digitsOf(cell, row.currency, readAmount),
      );
      if (amountMinor === 0n) return [];
      if (amountMinor < invoice.amountMinor) partlyPaid += 1;
      return { ...invoice, amountMinor };
    } catch (error) {
      if (error instanceof PaymentCellError)
        throw new ContentError(table.offsetOf(row, error.cell.column), error.message);
      throw error instanceof FieldError
        ? new ContentError(table.offsetOf(row, error.column), error.message)
        : error;
    }
  });
  if (invoices.length === 0)
    throw new ContentError(0, 'no invoice is due; each is paid, void or otherwise closed');
  if (invoices.length < rows.length) onSkipped?.(rows.length - invoices.length);
  if (partlyPaid > 0) onPartlyPaid?.(partlyPaid);
  const ignored = table.extras.filter(({ kind }) => kind === 'other');
  if (ignored.length > 0) onIgnored?.(ignored.map(({ header }) => oneLine(header)));
  return invoices;
}

/** Reads an amount of another column as those of the column `amount` are read. */
function digitsOf(cell: ExtraCell, currency: string, readAmount: ReturnType<typeof amountReader>): string {
  try {
    return readAmount({ amount: cell.text, currency });
  } catch (error) {
    if (!(error instanceof FieldError)) throw error;
    throw new PaymentCellError(cell, error.message.replace(`amount "${cell.text}" `, ''));
  }
}

function readBytes(file: string): Buffer {
  try {
    return readFileSync(file);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    throw new InputError(`${file}:1:1: cannot be read: ${READ_PROBLEMS[code ?? ''] ?? code}`);
  }
}

const READ_PROBLEMS: Readonly<Record<string, string>> = {
  ENOENT: 'there is no such file',
  EISDIR: 'it is a folder',
  EACCES: 'permission denied',
};

function inputError(file: string, text: string, offset: number, what: string): InputError {
  const { line, column } = positionIn(text, offset);
  return new InputError(`${file}:${line}:${column}: ${oneLine(what)}`);
}

/**
 * Replaces line breaks and other control characters with spaces, so that an error message that quotes a cell stays on
 * one line.
 */
function oneLine(text: string): string {
  return text.replace(/\p{Cc}+/gu, ' ');
}

import { readFileSync } from 'node:fs';

import { InputError } from '../command-line/input-error.js';
import { amountReader, type DecimalMark } from './amounts.js';
import { FieldError } from './columns.js';
import { decodeText } from './decode-text.js';
import { dateReader, type DateOrder } from './due-dates.js';
import { parseInvoiceLine, type InvoiceLine } from './invoice-line.js';
import { readTable, type InvoiceRow } from './invoice-table.js';
import { ContentError, positionIn } from './source-text.js';

/** For files whose own values do not show how they are written. */
export interface FileConventions {
  readonly decimalMark?: DecimalMark;
  readonly dateOrder?: DateOrder;
}

/**
 * The invoices of a CSV file as spreadsheets save it, all of them or none.
 *
 * @throws {InputError} `file:line:column: what is wrong`
 */
export function readInvoiceFile(file: string, conventions: FileConventions = {}): InvoiceLine[] {
  const { text, problem } = decodeText(readBytes(file));
  if (problem) throw inputError(file, text, problem.offset, problem.message);
  try {
    return parseInvoices(text, conventions);
  } catch (error) {
    throw error instanceof ContentError ? inputError(file, text, error.offset, error.message) : error;
  }
}

function parseInvoices(text: string, { decimalMark, dateOrder }: FileConventions): InvoiceLine[] {
  const table = readTable(text);
  const { rows } = table;
  const readAmount = amountReader(rows, table.delimiter, decimalMark);
  const readDate = dateReader(
    rows.map((row) => row.due_date),
    dateOrder,
  );
  const rowWithId = new Map<string, InvoiceRow>();
  return rows.map((row) => {
    try {
      const earlier = rowWithId.get(row.id);
      if (earlier) {
        const { line } = positionIn(text, table.offsetOf(earlier, 'id'));
        throw new FieldError('id', `"${row.id}" was used before, in line ${line}`);
      }
      rowWithId.set(row.id, row);
      return parseInvoiceLine({ ...row, amount: readAmount(row), due_date: readDate(row.due_date) });
    } catch (error) {
      throw error instanceof FieldError
        ? new ContentError(table.offsetOf(row, error.column), error.message)
        : error;
    }
  });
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

/** Values from the file are quoted in messages, and may contain line ends. */
function oneLine(text: string): string {
  return text.replace(/\p{Cc}+/gu, ' ');
}

import { MoneyError, parseMoney, type Money } from '../../../demo-billing/src/money/money.js';
import { FieldError, type Column } from './columns.js';

/** One invoice as the file has it. */
export interface InvoiceLine extends Money {
  readonly id: string;
  readonly tenant: string;
  readonly customer: string;
  /** YYYY-MM-DD */
  readonly dueDate: string;
}

/** With every character escaped, the lock key of the invoice still fits. */
const LONGEST_ID = 100;

/**
 * @param cells with the amount as digits with a point, and the date as YYYY-MM-DD
 * @throws {FieldError} a value cannot be used
 */
export function parseInvoiceLine(cells: Readonly<Record<Column, string>>): InvoiceLine {
  const { id, tenant, customer, amount, currency, due_date: dueDate } = cells;
  requireText('id', id);
  if (/\p{Cc}/u.test(id)) throw new FieldError('id', 'contains a control character');
  if (id.length > LONGEST_ID) throw new FieldError('id', `is longer than ${LONGEST_ID} characters`);
  requireText('tenant', tenant);
  requireText('customer', customer);
  return { id, tenant, customer, amountMinor: money(amount, currency).amountMinor, currency, dueDate };
}

function money(amount: string, currency: string): Money {
  try {
    return parseMoney(amount, currency);
  } catch (error) {
    if (error instanceof MoneyError) throw new FieldError(error.part, error.message);
    throw error;
  }
}

function requireText(column: Column, text: string): void {
  if (text.trim() === '') throw new FieldError(column, 'is empty');
  // A database that ends its strings with it would take no such text.
  if (text.includes('\0')) throw new FieldError(column, 'contains a zero byte');
}

// Reads the fields of a JSON request body, for the controllers. An invalid field gets a 400 that names it.
import { BadRequestException } from '@nestjs/common';

import { isIsoDate } from '../billing/iso-date.js';
import { MoneyError, parseMoney, type Money } from '../money/money.js';

/** With every character escaped, an id of this length still fits into a lock key. */
const MAX_TEXT_LENGTH = 100;

export function textField<Body>(body: Body | undefined, name: keyof Body & string): string {
  const value: unknown = body?.[name];
  const isText = typeof value === 'string' && value.trim() !== '' && !/[\p{Cc}\p{Cs}]/u.test(value);
  if (isText && value.length <= MAX_TEXT_LENGTH) return value;
  throw new BadRequestException(`${name} must be one line of text, of 1 to ${MAX_TEXT_LENGTH} characters.`);
}

export function dateField<Body>(body: Body | undefined, name: keyof Body & string): string {
  const text = textField(body, name);
  if (isIsoDate(text)) return text;
  throw new BadRequestException(`${name} must be a date, such as 2026-01-31.`);
}

/** The amount is text, because JSON numbers are floats. */
export function amountField(body: { readonly amount: string } | undefined, currency: string): Money {
  try {
    return parseMoney(textField(body, 'amount'), currency);
  } catch (error) {
    throw error instanceof MoneyError ? new BadRequestException(`${error.part} ${error.message}.`) : error;
  }
}

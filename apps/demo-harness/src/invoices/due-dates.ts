import { FieldError } from './columns.js';
import { conventionOf, valuesOf, type Readings } from './readings.js';

export const DATE_ORDERS = ['dmy', 'mdy'] as const;
export type DateOrder = (typeof DATE_ORDERS)[number];

const CLOCK = /(?:T|,?\s+(?:at\s+)?)\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?/;
const OFFSET = /[+-]\d\d?(?::?\d\d)?/;
/** `PM`, `CEST`, `Europe/Berlin`, `(Pacific Standard Time)` or `[Etc/GMT+5]`. It has no number that could be a part of the date. */
const ZONE_NAME = /[a-z\s./_()[\]-]*/;
/** A due date is the calendar day as written, whatever time and zone follow it. */
const TIME = new RegExp(
  `${CLOCK.source}${ZONE_NAME.source}(?:${OFFSET.source}${ZONE_NAME.source}){0,2}$`,
  'i',
);
const WEEKDAY = /^(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,?\s+/i;
const MONTHS = monthNames(['en-US', 'en-GB', 'de', 'fr', 'es', 'it', 'nl']);

/**
 * Returns a function that rewrites a date of this file as YYYY-MM-DD. The other dates decide what `01/02/2025` means.
 * That function throws a {@link FieldError} for an invalid or ambiguous date.
 */
export function dateReader(dates: readonly string[], given?: DateOrder): (date: string) => string {
  const distinct = [...new Set(dates)];
  const isDotted = (date: string): boolean => /^\d+\./.test(date);
  // Dotted dates begin with the day wherever they are usual. That says nothing about dates with slashes in the same file.
  const dotted = given ?? conventionOf(distinct.filter(isDotted), readingsOf, 'dmy');
  const others =
    given ??
    conventionOf(
      distinct.filter((date) => !isDotted(date)),
      readingsOf,
    );
  return (date) => {
    const [value, other] = valuesOf(readingsOf(date), isDotted(date) ? dotted : others);
    if (value !== undefined && other === undefined) return value;
    // Spreadsheets count days from 1900 or from 1904, and the file does not say which.
    if (/^\d{5}(?:[.,]\d+)?$/.test(date))
      throw new FieldError(
        'due_date',
        `"${date}" is not a date, but may be a spreadsheet's day number; format the column as a date, and save the file again`,
      );
    throw new FieldError(
      'due_date',
      value === undefined
        ? `"${date}" is not a date${given ? ` in the order ${given}` : ''}; write YYYY-MM-DD`
        : `"${date}" is ambiguous: ${value} or ${other}; write YYYY-MM-DD, or pass --date-order dmy or --date-order mdy`,
    );
  };
}

function readingsOf(text: string): Readings<DateOrder> {
  const date = text
    .replace(TIME, '')
    .replace(WEEKDAY, '')
    .replace(/^(\d{4})(\d\d)(\d\d)$/, '$1-$2-$3');
  const [a = '', b = '', c = '', more] = date
    .toLowerCase()
    .replace(/(?<=\d)(?:st|nd|rd|th)\b/, '')
    .split(/[-/.,\s]+/);
  const readings = new Map<DateOrder, string>();
  // 25-07-24 may also begin with its year.
  if (more || /^\d\d-\d\d-\d\d$/.test(date)) return readings;
  for (const order of DATE_ORDERS) {
    const isMonthFirst = MONTHS.has(a) || (order === 'mdy' && !MONTHS.has(b));
    const day = /^\d{4}$/.test(a) ? isoDate(a, b, c) : isMonthFirst ? isoDate(c, a, b) : isoDate(c, b, a);
    if (day) readings.set(order, day);
  }
  return readings;
}

/** A year of two digits is in this century. */
function isoDate(year: string, month: string, day: string): string | undefined {
  const text = [
    year.length === 2 ? `20${year}` : year,
    (MONTHS.get(month) ?? month).padStart(2, '0'),
    day.padStart(2, '0'),
  ].join('-');
  const date = new Date(`${text}T00:00:00Z`);
  // Date rolls the 31st of a short month over into the next one.
  return !Number.isNaN(date.getTime()) && date.toISOString().slice(0, 10) === text ? text : undefined;
}

function monthNames(locales: readonly string[]): ReadonlyMap<string, string> {
  const numbers = new Map<string, string>();
  for (const locale of locales)
    for (const month of ['long', 'short'] as const) {
      const names = new Intl.DateTimeFormat(locale, { month, timeZone: 'UTC' });
      for (let i = 0; i < 12; i += 1)
        numbers.set(names.format(Date.UTC(2000, i)).toLowerCase().replace('.', ''), String(i + 1));
    }
  return numbers;
}

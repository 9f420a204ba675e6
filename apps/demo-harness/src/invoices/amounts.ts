import { decimalsOf } from '../../../demo-billing/src/money/currencies.js';
import { FieldError } from './columns.js';
import { conventionOf, valuesOf, type Readings } from './readings.js';

export const DECIMAL_MARKS = ['point', 'comma'] as const;
export type DecimalMark = (typeof DECIMAL_MARKS)[number];

interface AmountCells {
  readonly amount: string;
  readonly currency: string;
}

/** Groups have three digits. In India, all but the last have two. */
const SPELLINGS: Readonly<Record<DecimalMark, RegExp>> = {
  point: /^([+-]?)(\d+|(?=\.)|[1-9]\d{0,2}(?:[,'’\s]\d{3})+|[1-9]\d?(?:,\d\d)+,\d{3})(?:\.(\d+))?$/,
  comma: /^([+-]?)(\d+|(?=,)|[1-9]\d{0,2}(?:[.'’\s]\d{3})+)(?:,(\d+))?$/,
};

/**
 * Returns a function that rewrites an amount of this file as digits with a point. The other amounts decide what `1.250` means.
 * That function throws a {@link FieldError} for an invalid or ambiguous amount.
 */
export function amountReader(
  rows: readonly AmountCells[],
  delimiter: string,
  given?: DecimalMark,
): (row: AmountCells) => string {
  const shown = given ?? conventionOf(rows, readingsOf);
  const usual = shown ?? conventionOf(rows, readingsOf, delimiter === ',' ? 'point' : undefined);
  return (row) => {
    // In a comma-separated file, 1.250 is the ordinary way to write a dinar and a quarter.
    const isOrdinary = row.amount.includes('.') && (decimalsOf(row.currency) ?? 0) >= 3;
    const [value, other] = valuesOf(readingsOf(row), isOrdinary ? usual : shown);
    if (value !== undefined && other === undefined) return value;
    const example = shown === 'comma' ? 'a comma, such as 12,50' : 'a point, such as 12.50';
    throw new FieldError(
      'amount',
      value === undefined
        ? `"${row.amount}" is not an amount; write digits with ${example}`
        : `"${row.amount}" is ambiguous: ${value} or ${other}; pass --decimal-mark point or --decimal-mark comma`,
    );
  };
}

function readingsOf(row: AmountCells): Readings<DecimalMark> {
  const number = withoutCurrency(row);
  const readings = new Map<DecimalMark, string>();
  for (const mark of DECIMAL_MARKS) {
    const [, sign, whole, fraction] = SPELLINGS[mark].exec(number) ?? [];
    if (whole === undefined) continue;
    const digits = whole.replace(/\D/g, '') || '0';
    readings.set(mark, `${sign === '-' ? sign : ''}${digits}${fraction ? `.${fraction}` : ''}`);
  }
  return readings;
}

/** Only the code or symbol of the row's own currency is dropped: `$5` in a row of euros stays invalid. */
function withoutCurrency({ amount, currency }: AmountCells): string {
  if (!/[\p{L}\p{Sc}]/u.test(amount) || decimalsOf(currency) === undefined) return amount;
  for (const symbol of symbolsOf(currency)) {
    if (amount.startsWith(symbol)) return amount.slice(symbol.length).trim();
    if (amount.endsWith(symbol)) return amount.slice(0, -symbol.length).trim();
  }
  return amount;
}

/** By currency. To build a number format for each row would take most of the time of a large file. */
const SYMBOLS = new Map<string, readonly string[]>();

function symbolsOf(currency: string): readonly string[] {
  const symbols =
    SYMBOLS.get(currency) ??
    (['code', 'symbol', 'narrowSymbol'] as const).map((currencyDisplay) => {
      const format = new Intl.NumberFormat('en', { style: 'currency', currency, currencyDisplay });
      return format.formatToParts(1).find(({ type }) => type === 'currency')?.value ?? currency;
    });
  SYMBOLS.set(currency, symbols);
  return symbols;
}

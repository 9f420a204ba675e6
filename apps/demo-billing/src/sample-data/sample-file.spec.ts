import { dueInvoicesIn } from './sample-file.js';

const HEADER = 'id,tenant,customer,amount,currency,due_date';
const ROW = '1,t,c,1.50,EUR,2025-01-01';

it.each([
  ['semicolons', `${HEADER}\n${ROW}`.replaceAll(',', ';')],
  ['spaces', `${HEADER}\n${ROW}`.replaceAll(',', ' , ')],
  ['other spellings of the header', `ID,Tenant,Customer,Amount,Currency,Due Date\n${ROW}`],
  ['empty rows and mixed line ends', `${HEADER}\r\n,,,,,\n  \n${ROW}\n`],
])('reads a file with %s', (_, csv) => {
  expect(dueInvoicesIn(Buffer.from(csv))).toEqual([
    { id: '1', tenant: 't', customer: 'c', amountMinor: 150n, currency: 'EUR', dueDate: '2025-01-01' },
  ]);
});

it.each([
  ['lacks these columns: tenant.', `${HEADER.replace('tenant', 'owner')}\n${ROW}`],
  ['Line 2 of SAMPLE_INVOICES: "n/a" is not an amount', `${HEADER}\n${ROW.replace('1.50', 'n/a')}`],
  ...['01/02/2025', '45798', '2025-02-30', ''].map((date) => [
    `due_date "${date}" is not a date`,
    `${HEADER}\n${ROW.replace('2025-01-01', date)}`,
  ]),
  ['Line 3 of SAMPLE_INVOICES: an invoice needs', `${HEADER}\n${ROW}\n,,Total,1.50,EUR,`],
])('rejects a file with the message: %s', (message, csv) => {
  expect(() => dueInvoicesIn(Buffer.from(csv))).toThrow(message);
});

describe('a row with a payment date', () => {
  const amountsDue = (headers: string, cells: string) =>
    dueInvoicesIn(Buffer.from(`${HEADER},paid_at,${headers}\n${ROW},16 May 2025,${cells}`)).map(
      ({ amountMinor }) => amountMinor,
    );

  it.each([
    ['status,balance', 'Partially Paid,0.60', [60n]],
    ['status,balance,voided_at', 'Partially Paid,0.60,17 May 2025', []],
    ['status,balance', 'Paid,0.60', []],
    ['balance', '', []],
    ['amount_paid,balance', '1.40,0', []],
    ['amount_paid', '1.50', []],
    ['amount_due,notes', '1.50,paid by cheque', []],
    ['amount_due,amount_paid', '1.50,1.50', []],
  ])('and with %s of "%s" leaves %p to charge', (headers, cells, amounts) => {
    expect(amountsDue(headers, cells)).toEqual(amounts);
  });

  it.each([
    ['status', 'Partially Paid', 'does not say how much is left'],
    ['balance', '0.60', 'may be the date of a part payment'],
    ['status,amount_paid', 'Overdue,0.90', 'may be the date of a part payment'],
  ])('and with only %s of "%s" is rejected', (headers, cells, message) => {
    expect(() => amountsDue(headers, cells)).toThrow(message);
  });
});

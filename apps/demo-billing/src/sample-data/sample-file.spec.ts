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
  ['Line 3 of SAMPLE_INVOICES: an invoice needs', `${HEADER}\n${ROW}\n,,Total,1.50,EUR,`],
])('rejects a file with the message: %s', (message, csv) => {
  expect(() => dueInvoicesIn(Buffer.from(csv))).toThrow(message);
});

import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { InputError } from '../command-line/input-error.js';
import { readInvoiceFile } from './invoice-file.js';

const HEADER = 'id,tenant,customer,amount,currency,due_date\n';
const GOOD = 'A-1,acme,Ann,1.00,EUR,2025-01-31\n';
const SEMICOLONS = HEADER.replaceAll(',', ';');
const withAmounts = (...amounts: string[]) =>
  SEMICOLONS + amounts.map((amount, i) => `${i};t;c;${amount};EUR;2025-01-01\n`).join('');
const withDates = (...dates: string[]) =>
  SEMICOLONS + dates.map((date, i) => `${i};t;c;1;EUR;${date}\n`).join('');

describe('the invoice file', () => {
  const folder = mkdtempSync(join(tmpdir(), 'invoice-file-'));
  const file = join(folder, 'invoices.csv');
  afterAll(() => rmSync(folder, { recursive: true }));

  const read = (content: string | Buffer, conventions = {}) => {
    writeFileSync(file, content);
    return readInvoiceFile(file, conventions);
  };
  const errorFor = (content: string | Buffer): string => {
    try {
      read(content);
    } catch (error) {
      expect(error).toBeInstanceOf(InputError);
      return (error as Error).message.replace(file, 'file');
    }
    throw new Error('the file was accepted');
  };

  describe('with a status', () => {
    const withColumn = (name: string, ...cells: string[]) =>
      HEADER.replace('\n', `,${name}\n`) +
      cells.map((cell, i) => `${i},t,c,1,EUR,2025-01-01,${cell}\n`).join('');

    it.each([
      [
        'Status',
        ['open', '', 'Past Due', 'unpaid', 'Not paid'],
        ['paid', ' PAID ', 'Void', 'voided', 'draft', 'uncollectible'],
      ],
      ['payment_status', ['READY'], ['SETTLED', 'Cancelled', 'ｐａｉｄ']],
      ['Paid', ['false', 'no', '0', '0.00', ''], ['TRUE', 'yes', '1', 'x']],
      ['Voided At (UTC)', ['', '-', '0000-00-00'], ['2025-01-02 10:00']],
    ])('in %s returns only the rows that are due, and counts the others', (name, due, closed) => {
      const onSkipped = jest.fn();
      const ids = read(withColumn(name, ...due, ...closed), { onSkipped }).map(({ id }) => id);
      expect([ids, onSkipped.mock.calls]).toEqual([Object.keys(due), [[closed.length]]]);
    });

    it('skips a row if any column calls it paid, and needs neither its amount nor its date', () => {
      const text = `${HEADER.trim()},Status,Paid\n1,t,c,,EUR,,open,true\n2,t,c,1,EUR,2025-01-01,open,false`;
      expect(read(text)).toMatchObject([{ id: '2' }]);
    });

    it('rejects a status that may mean either, a file with nothing due, and an id that is both paid and due', () => {
      expect(errorFor(withColumn('Status', 'open', 'partial'))).toMatch(
        /^file:3:24: Status "partial".*open, partly paid, paid or void/,
      );
      expect(errorFor(withColumn('Paid', '0.50'))).toMatch(/^file:2:24: Paid "0.50".*yes or no/);
      expect(errorFor(withColumn('Status', 'paid'))).toContain('no invoice is due');
      expect(errorFor(withColumn('Status', 'paid', 'open').replace('\n1,', '\n0,'))).toContain(
        'was used before',
      );
    });
  });

  describe('with payments', () => {
    const withCells = (headers: string, ...rows: string[]) =>
      SEMICOLONS.replace('\n', `;${headers}\n`) +
      rows.map((cells, i) => `${i};t;c;1000.00;EUR;2025-01-01;${cells}\n`).join('');

    it.each([
      ['Amount Paid', '400.00', '1,000.00', ''],
      ['paid_amount', '€400', '1000', '€0.00'],
      ['Paid to date', '４００', '1000', '-'],
      ['Balance', '600', '€ -', '1000'],
      ['InvoiceAmountDue', '600.00', '0.00', '1000.00'],
      ['Total paid;Amount remaining', '400;600', '1000;0', '0;1000'],
      ['Status;Balance', 'Partially Paid;600', 'Paid;0', 'Open;1000'],
      ['Status;Paid at;Balance', 'Partially Paid;16 May 2025;600', 'Paid;16 May 2025;0', 'Open;;1000'],
      ['Date paid;State;Amount paid', '2025-05-16;part paid;400', '2025-05-16;;1000', ';;'],
      ['Financial status;Amount paid', 'partially_paid;400', 'paid;1000', 'pending;0'],
    ])('in %s charges only the rest', (headers, partly, fully, unpaid) => {
      const [onSkipped, onPartlyPaid] = [jest.fn(), jest.fn()];
      expect(read(withCells(headers, partly, fully, unpaid), { onSkipped, onPartlyPaid })).toMatchObject([
        { id: '0', amountMinor: 60_000n },
        { id: '2', amountMinor: 100_000n },
      ]);
      expect([onSkipped.mock.calls, onPartlyPaid.mock.calls]).toEqual([[[1]], [[1]]]);
    });

    it.each([
      ['Amount paid', '1200', 'is more than'],
      ['Amount paid', '-400', 'is not more than zero'],
      ['Amount paid', '$400', 'has the symbol of another currency'],
      ['Amount paid', 'half', 'is not an amount'],
      ['Amount due', '', 'is not an amount'],
      ['Paid', '400.00', 'does not say'],
      ['Amount paid (USD)', '400', 'may mean'],
      ['Paid (Yes/No)', 'Yes', 'may mean'],
      ['Paid by card', 'Yes', 'may mean'],
      ['Amount paid (card)', '400', 'may mean'],
      ['Paid via link', '400', 'may mean'],
      ['Paid within terms', 'Yes', 'may mean'],
      ['Settled ref', 'TX-1', 'may mean'],
      ['Card payment', '400', 'may mean'],
      ['Deposit via link', '400', 'may mean'],
      ['Collected (Yes/No)', 'Yes', 'may mean'],
      ['Outstanding (Yes/No)', 'No', 'may mean'],
      ['Not paid', 'No', 'may mean'],
      ['Balance (card)', '0', 'may mean'],
      ['Balance paid', '1000', 'may mean'],
      ['Bezahlt', 'ja', 'may mean'],
      ['Deposit', '400.00', 'may mean'],
      ['Credit applied', '(400.00)', 'may mean'],
      ['Payment date', '2025-01-02', 'may mean'],
      ['Offener Betrag', '0', 'may mean'],
      ['Impayé', '0', 'may mean'],
      ['未入金額', '0', 'may mean'],
      ['Reste à payer', '600', 'may mean'],
      ['Valor pago', '400', 'may mean'],
      ['Zapłacono', '400', 'may mean'],
      ['Оплачено', '400', 'may mean'],
      ['已付金额', '400', 'may mean'],
      ['Notes', 'paid by cheque', 'may mean'],
      ['State', 'Partially paid', 'does not say how much'],
      ['Status', 'partly paid', 'does not say how much'],
    ])('stops at %s "%s", and names the column', (header, cell, problem) => {
      expect(errorFor(withCells(header, cell))).toContain(`file:2:30: ${header} "${cell}" ${problem}`);
    });

    it.each(['0', ''])('stops at a partly paid invoice whose paid amount is "%s"', (paid) => {
      expect(errorFor(withCells('Status;Amount paid', `partly paid;${paid}`))).toContain('how much is left');
    });

    it.each([
      ['Status;Paid at', 'Partially Paid;2025-05-16', 'does not say how much is left'],
      ['Paid at;Balance', '2025-05-16;600', 'Paid at "2025-05-16" may be the date of a part payment'],
    ])('stops at a payment date in %s that may not close the invoice', (headers, cells, problem) => {
      expect(errorFor(withCells(headers, cells))).toContain(problem);
    });

    it('names the columns that it has not read', () => {
      const onIgnored = jest.fn();
      read(withCells('Maksettu;Status;Amount paid;Note', '400;open;0;'), { onIgnored });
      expect(onIgnored.mock.calls).toEqual([[['Maksettu', 'Note']]]);
    });

    it('stops if two columns disagree, or a comma splits the paid amount', () => {
      expect(errorFor(withCells('Amount paid;Amount due', '400;1000'))).toContain(
        'Amount due "1000" leaves 1000.00 EUR to pay, but Amount paid leaves 600.00 EUR',
      );
      expect(errorFor(withCells('Amount paid;Note', '400,50;').replaceAll(';', ','))).toContain('put quotes');
    });

    it.each([
      ['Payment terms', '30'],
      ['Payment method', 'card'],
      ['Paid (Yes/No)', 'No'],
      ['Paid by card', '0.00'],
      ['Payment link', 'https://pay.example/1'],
      ['Payment no', '17'],
      ['Credit card', '4242'],
      ['Days unpaid', '12'],
      ['Credit limit', '5000'],
      ['Days outstanding', '12'],
      ['Received', '02.01.2025'],
      ['Deposit', '0.00'],
      ['Saldo', '1000'],
      ['Note', 'to be paid soon'],
      ['Forma de pago', 'tarjeta'],
      ['Source', 'paid search'],
      ['Reste à payer', '1000'],
    ])('charges in full beside %s "%s"', (header, cell) => {
      expect(read(withCells(header, cell))).toMatchObject([{ amountMinor: 100_000n }]);
    });
  });

  it('reads quotes, CRLF, a byte order mark, blank lines and a last line without an end', () => {
    const text =
      '\uFEFFid,tenant,customer,amount,currency,due_date\r\n' +
      'A-1,"Acme, Inc.","Ann ""B"" C",1.50,EUR,2025-01-31\r\n\r\n' +
      '"A-2",acme,Bob,2,JPY,2024-02-29';
    expect(read(text)).toEqual([
      {
        id: 'A-1',
        tenant: 'Acme, Inc.',
        customer: 'Ann "B" C',
        amountMinor: 150n,
        currency: 'EUR',
        dueDate: '2025-01-31',
      },
      {
        id: 'A-2',
        tenant: 'acme',
        customer: 'Bob',
        amountMinor: 2n,
        currency: 'JPY',
        dueDate: '2024-02-29',
      },
    ]);
  });

  it.each(['a:b', 'a/b', 'a b', '請求書', 'счёт-1', 'a%b', 'a<b>', '💶'])(
    'takes the id "%s" as it is',
    (id) => {
      expect(read(`${HEADER}${id},t,c,1,EUR,2025-01-01\n`)[0]?.id).toBe(id);
    },
  );

  const ROW = 'R-7;Nord;Škoda;2.040,50 €;eur;03.11.2026\r\n';
  const german = SEMICOLONS + ROW;
  it.each([
    ['semicolons', german],
    ['tabs and a byte order mark', `\uFEFF${german.replaceAll(';', '\t')}`],
    ['titles and empty rows', `sep=;\nOpen "invoices;;;;;\nCurrency;EUR\n\n${german};;;;;\n  \n`],
    ['a repeated header', german + SEMICOLONS],
    [
      'spaces and a last delimiter',
      SEMICOLONS + ROW.replace('\r', ';\r').replace('Nord', '"Nord"').replaceAll(';', ' ; '),
    ],
    [
      'other headers, with an empty cell between tabs',
      'Due Date\tNote\tAMOUNT\tCurrency\tID\tCustomer\tTenant\n2026-11-03\t\t2040.5\tEUR\tR-7\tŠkoda\tNord',
    ],
  ])('reads the same invoice from a file with %s', (_, content) => {
    expect(read(content)).toEqual([
      {
        id: 'R-7',
        tenant: 'Nord',
        customer: 'Škoda',
        amountMinor: 204050n,
        currency: 'EUR',
        dueDate: '2026-11-03',
      },
    ]);
  });

  it.each([
    '2,040.50',
    '2 040,5',
    '2\u202f040,50',
    "2'040.50",
    '2040.5000',
    '€2040.50',
    '2040,50 EUR',
    '+2040.5',
  ])('reads the amount %s', (amount) => {
    expect(read(withAmounts(amount))[0]?.amountMinor).toBe(204050n);
  });

  it.each([
    '2026/3/14',
    '20260314',
    '14.3.26',
    '14/03/2026',
    '3/14/2026 1:05 PM',
    '2026-03-14T23:30:00-08:00',
    '2026-03-14 23:30:00 PST',
    '14.03.2026 00:30 MEZ',
    '3/14/2026 11:30 p.m. Eastern Daylight Time',
    '2026-03-14 00:30:00.123 Europe/Berlin',
    '2026-03-14 23:30 America/Port-au-Prince',
    '2026-03-14 00:30 UTC+1',
    '2026-03-14 00:30:00 +0100 CET',
    '2026-03-14T00:30:00+01:00[Etc/GMT-1]',
    'Sat Mar 14 2026 00:30:00 GMT+0100 (Central European Standard Time)',
    'March 14, 2026 at 11:30 PM EDT',
    '14-Mar-26',
    'Saturday, March 14th, 2026',
    '14. März 2026',
  ])('reads the date %s', (date) => {
    expect(read(withDates(date))[0]?.dueDate).toBe('2026-03-14');
  });

  it('lets the other rows, or an option, decide what is ambiguous alone', () => {
    expect(read(withAmounts('1.250', '3,5'))[0]?.amountMinor).toBe(125000n);
    expect(read(withAmounts('1.250', '3.5'))[0]?.amountMinor).toBe(125n);
    expect(read(withAmounts('1.250'), { decimalMark: 'comma' })[0]?.amountMinor).toBe(125000n);
    expect(() => read(withAmounts('3.5'), { decimalMark: 'comma' })).toThrow('with a comma');
    expect(read(withDates('01/02/2025', '13/02/2025'))[0]?.dueDate).toBe('2025-02-01');
    expect(read(withDates('01/02/2025', '02/13/2025'))[0]?.dueDate).toBe('2025-01-02');
    expect(read(withDates('01/02/2025'), { dateOrder: 'mdy' })[0]?.dueDate).toBe('2025-01-02');
  });

  it.each([
    ['US$1,254.30', 'USD'],
    ['1254.30 US$', 'USD'],
    ['1 254,30 $US', 'USD'],
    ['USD $1254.30', 'USD'],
    ['$1254.30 USD', 'USD'],
    ['AU$ 1254.30', 'AUD'],
    ['1254.30 A$', 'AUD'],
    ['C$1254.30', 'CAD'],
    ['S$1254.30', 'SGD'],
    ['R$ 1.254,30', 'BRL'],
    ['JP¥125430', 'JPY'],
    ['￥１２５，４３０．００', 'ＪＰＹ'],
  ])('reads the amount %s in %s', (amount, currency) => {
    expect(read(withAmounts(amount).replace('EUR', currency))[0]?.amountMinor).toBe(125_430n);
  });

  it.each(['Total,,,1.250,,', ',,Grand total:,"1,250.00 €",EUR,', 'SUMME,12', 'Subtotal,,,=SUM(D2:D3),,'])(
    'skips the total row %s',
    (row) => {
      expect(read(`${HEADER}${GOOD}${row}\n`)).toEqual(read(HEADER + GOOD));
    },
  );

  it('reads the invoice of a customer named Total', () => {
    expect(read(`${HEADER}1,2,Total,5,EUR,2025-01-01`)).toMatchObject([{ customer: 'Total' }]);
  });

  it('reads a no-break space as a space, so that a tenant has one name', () => {
    expect(read(`${HEADER}A,Acme\u00a0Inc,c,5,EUR,2025-01-01`)[0]?.tenant).toBe('Acme Inc');
  });

  it('reads three decimals of a dinar in a comma-separated file', () => {
    expect(read(`${HEADER}A,t,c,1.250,KWD,2025-01-01`)[0]?.amountMinor).toBe(1250n);
  });

  it('reads a file with old Mac line ends, and one with mixed ones', () => {
    expect(read(HEADER.replace('\n', '\r') + GOOD.replace('\n', '\r'))).toHaveLength(1);
    expect(read(HEADER.replace('\n', '\r\n') + GOOD + GOOD.replace('A-1', 'A-2'))).toHaveLength(2);
  });

  it.each([
    ['an empty file', '', 'file:1:1: the file is empty'],
    ['blank lines only', '\n\n', 'file:1:1: the file is empty'],
    ['no invoices', HEADER, 'file:2:1: there are no invoices behind the header'],
    ['no header', GOOD, 'file:1:1: the header is missing'],
    ['another header', HEADER.replace('amount', 'sum') + GOOD, 'file:1:1: missing column amount;'],
    [
      'a quoted half of a header',
      `"id,tenant",customer,amount,currency,due_date\n`,
      'file:1:1: missing columns id, tenant;',
    ],
    ['too few columns', `${HEADER}A-1,acme,Ann\n`, 'file:2:13: 3 columns instead of 6'],
    ['too many columns', `${HEADER}${GOOD}A-2,t,c,1,EUR,2025-01-01,x\n`, 'file:3:26: 7 columns instead of 6'],
    ['a quote that never closes', `${HEADER}${GOOD}A-2,"acme,Ann\n${GOOD}`, 'file:3:5: the quote that opens'],
    [
      'text behind a closing quote',
      `${HEADER}A-1,"acme"x,c,1,EUR,2025-01-01\n`,
      'file:2:5: behind the closing',
    ],
    ['a quote inside of a field', `${HEADER}A-1,ac"me,c,1,EUR,2025-01-01\n`, 'file:2:5: a quote inside'],
    ['an id that comes twice', `${HEADER}${GOOD}\n${GOOD}`, 'file:4:1: id "A-1" was used before, in line 2'],
    ['an empty id', `${HEADER},t,c,1,EUR,2025-01-01\n`, 'file:2:1: id is empty'],
    ['a blank id', `${HEADER}"  ",t,c,1,EUR,2025-01-01\n`, 'file:2:1: id is empty'],
    ['an id of two lines', `${HEADER}"a\nb",t,c,1,EUR,2025-01-01\n`, 'file:2:1: id contains a control'],
    [
      'an endless id',
      `${HEADER}${'i'.repeat(101)},t,c,1,EUR,2025-01-01\n`,
      'file:2:1: id is longer than 100',
    ],
    ['an empty tenant', `${HEADER}A-1,,c,1,EUR,2025-01-01\n`, 'file:2:5: tenant is empty'],
    [
      'a negative amount',
      `${HEADER}A-1,t,c,-1,EUR,2025-01-01\n`,
      'file:2:9: amount "-1" is not more than zero',
    ],
    ['an amount of zero', `${HEADER}A-1,t,c,0.00,EUR,2025-01-01\n`, 'file:2:9: amount "0.00" is not more'],
    ['a tenth of a yen', `${HEADER}A-1,t,c,1.1,JPY,2025-01-01\n`, 'file:2:9: amount "1.1" has too many'],
    ['an unknown currency', `${HEADER}A-1,t,c,1,ABC,2025-01-01\n`, 'file:2:11: currency "ABC" is not'],
    ['the 31st of April', `${HEADER}A-1,t,c,1,EUR,2025-04-31\n`, 'file:2:15: due_date "2025-04-31" is not'],
    [
      'a date of Excel as a number',
      `${HEADER}A-1,t,c,1,EUR,45862\n`,
      'file:2:15: due_date "45862" is not a date',
    ],
    [
      'a date without a clear year',
      `${HEADER}A-1,t,c,1,EUR,25-07-24\n`,
      'file:2:15: due_date "25-07-24" is not',
    ],
    [
      'an ambiguous date',
      `${HEADER}A-1,t,c,1,EUR,01/02/2025\n`,
      'file:2:15: due_date "01/02/2025" is ambiguous: 2025-02-01 or 2025-01-02',
    ],
    [
      'a date among both orders',
      withDates('13/01/2025', '01/13/2025', '01/02/2025'),
      'file:4:13: due_date "01/02/2025" is ambiguous',
    ],
    [
      'slashes among dotted dates',
      withDates('13.01.2025', '01/02/2025'),
      'file:3:13: due_date "01/02/2025" is ambiguous',
    ],
    [
      'an ambiguous amount',
      `${HEADER}A-1,t,c,1.250,EUR,2025-01-01\n`,
      'file:2:9: amount "1.250" is ambiguous: 1.250 or 1250',
    ],
    ['ambiguous dinars', withAmounts('1.250').replace('EUR', 'KWD'), 'file:2:7: amount "1.250" is ambiguous'],
    [
      'an amount among both marks',
      withAmounts('1,5', '1.5', '1,250'),
      'file:4:7: amount "1,250" is ambiguous',
    ],
    [
      'the symbol of another currency',
      withAmounts('$5'),
      'file:2:7: amount "$5" has the symbol of another currency than EUR',
    ],
    ['the dollar of another country', withAmounts('CA$5').replace('EUR', 'USD'), 'another currency than USD'],
    ['a day number', withDates('45862'), 'format the column as a date'],
    ['a line below the table', `${HEADER}${GOOD}End of report\n`, 'if this line is no invoice, delete it'],
    ['an exponent', withAmounts('6.14292E+03'), 'has an exponent, so it may be rounded'],
    [
      'a total without a label',
      `${HEADER}${GOOD},,,12.50,,\n`,
      'file:3:1: this row has no id and no due_date',
    ],
    ['an invoice of Total without a date', `${HEADER}1,2,Total,5,EUR,\n`, 'due_date "" is not a date'],
    [
      'a comma that splits the amount',
      'id,tenant,customer,currency,due_date,amount,note\nA,t,c,EUR,2025-01-01,1,50,\n',
      'put quotes around',
    ],
    [
      'an invoice above the header',
      GOOD + HEADER + GOOD.replace('A-1', 'z'),
      'file:1:1: this row is above the header',
    ],
    [
      'a column that comes twice',
      HEADER.replace('\n', ',Amount\n'),
      'file:1:45: there are two columns amount',
    ],
    [
      'an id that differs by a space',
      HEADER + GOOD + GOOD.replace('A-1', '"A-1 "'),
      'file:3:1: id "A-1" was used before',
    ],
    ['an id in NFC and NFD', `${HEADER}\u00c9${GOOD}E\u0301${GOOD}`, 'was used before, in line 2'],
    ['a fault below a title', `Export\n\n${withAmounts('x')}`, 'file:4:7: amount "x"'],
    ['behind a quoted comma', `${HEADER}A-1,"a,b",c,x,EUR,2025-01-01\n`, 'file:2:13: amount "x" is not'],
    ['behind a quoted line end', `${HEADER}A-1,t,"c\r\né",x,EUR,2025-01-01\n`, 'file:3:4: amount "x" is not'],
    ['a zero byte', `${HEADER}A-1,t\0,c,1,EUR,2025-01-01\n`, 'file:2:5: tenant contains a zero byte'],
    ['in a CRLF file', `${HEADER}${GOOD}`.replaceAll('\n', '\r\n') + 'A-2,t\r\n', 'file:3:6: 2 columns'],
    ['two encodings', Buffer.from(`${HEADER}A-\xff1,\xc3\xa9\n`, 'latin1'), 'save it as UTF-8'],
    ['Windows-1252', Buffer.from(`${HEADER}A-1,t,c,1 \x80,EUR,2025-01-01\n`, 'latin1'), 'save it as UTF-8'],
    ['UTF-16', Buffer.from(`\uFEFF${HEADER}${GOOD}`, 'utf16le'), 'save it as UTF-8'],
    ['UTF-16, big-endian and unmarked', Buffer.from(HEADER + GOOD, 'utf16le').swap16(), 'save it as UTF-8'],
    ['a workbook', 'PK\x03\x04', 'file:1:1: this is a workbook'],
  ])('rejects %s with file, line and column', (_, content, message) => {
    expect(errorFor(content)).toContain(message);
  });

  it('never reports more than one line', () => {
    expect(errorFor(`${HEADER}A-1,t,c,"1\n2",EUR,2025-01-01\n`)).toBe(
      'file:2:9: amount "1 2" is not an amount; write digits with a point, such as 12.50',
    );
  });

  it('says why a file cannot be read', () => {
    expect(() => readInvoiceFile(join(folder, 'none.csv'))).toThrow(
      'none.csv:1:1: cannot be read: there is no',
    );
    expect(() => readInvoiceFile(folder)).toThrow(':1:1: cannot be read: it is a folder');
  });
});

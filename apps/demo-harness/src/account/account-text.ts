// The report of a run, for people: the faults, what went wrong with and without the library, and the verdict.
import { formatMoney } from '../../../demo-billing/src/money/money.js';
import { staleWritesRejected, verdictOf, type Account } from './account.js';
import { ALL_CENTS, euros, sumOf } from './bank.js';

const LABEL_WIDTH = 38;
const COLUMN_WIDTH = 18;
const NUMBER_WIDTH = 6;
const MOST_PROBLEMS_SHOWN = 50;

export interface ReportOptions {
  readonly seed: number;
  readonly unsafe: boolean;
  /** The run of the same faults without the library, if there was one. */
  readonly baseline?: Account | undefined;
}

/** Each row is a kind of damage, so all of them should be zero. */
const DAMAGES: readonly (readonly [label: string, of: (account: Account) => number | string])[] = [
  ['invoices charged more than once', ({ doublyCharged }) => doublyCharged.length],
  ['invoices charged, but not booked', ({ unbooked }) => unbooked],
  ['invoices never charged', ({ uncharged }) => uncharged],
  ['invoices booked, but no receipt sent', ({ unmailed }) => unmailed],
  ['money lost or invented in transfers', ({ bank }) => euros(Math.abs(sumOf(bank) - ALL_CENTS))],
];

export function accountText(account: Account, options: ReportOptions): string {
  const { seed, unsafe } = options;
  const paragraphs = [
    faults(account, unsafe),
    damages(account, options),
    unsafe ? [] : defences(account),
    findings(account),
    [
      ...verdict(account, unsafe),
      ...totalsLine(account),
      `The run took ${(account.durationMs / 1_000).toFixed(1)} s. --seed ${seed} gives the same invoices the same faults.`,
    ],
  ];
  return `${paragraphs.flatMap((lines) => (lines.length > 0 ? [lines.join('\n')] : [])).join('\n\n')}\n`;
}

function faults(account: Account, unsafe: boolean): string[] {
  const { invoices, repetitions, timeouts } = account;
  return [
    `Worker processes had to pay ${invoices} invoices: charge the card, book the payment, mail the receipt.`,
    `They also moved money between accounts${unsafe ? ', all under a plain TTL lock' : ''}. These faults were injected:`,
    count(repetitions.messages - invoices, 'payments were requested twice'),
    count(account.pauses, 'workers were paused until their lock had expired, and then went on'),
    count(account.kills, 'workers were killed'),
    count(timeouts.beforeCharge, 'requests to the payment gateway timed out before it had charged'),
    count(timeouts.afterCharge, 'timed out after it had charged'),
    count(account.clientsGone, 'clients never retried after a timeout or a kill'),
  ];
}

function damages(account: Account, { seed, unsafe, baseline }: ReportOptions): string[] {
  if (verdictOf(account) === 'not-finished') return []; // unpaid invoices would look like damage
  const compared = baseline && !baseline.endedEarly ? baseline : undefined;
  const columns = compared ? [account, compared] : [account];
  const row = (label: string, cells: readonly (number | string)[]): string =>
    label.padEnd(LABEL_WIDTH) + cells.map((cell) => String(cell).padStart(COLUMN_WIDTH)).join('');
  const command = `add --unsafe --seed ${seed}`;
  const note = compared
    ? [
        `"Without it" is a second run of the ${compared.invoices} invoices that met a fault, with the same faults,`,
        `a plain TTL lock and no idempotency keys. To see it in full, ${command}.`,
      ]
    : [`To see the same faults without the library, ${command}.`];
  return [
    row(
      'The damage',
      [unsafe ? 'plain TTL lock' : 'with the library', 'without it'].slice(0, columns.length),
    ),
    ...DAMAGES.map(([label, of]) => row(`  ${label}`, columns.map(of))),
    ...(unsafe ? [] : note),
  ];
}

function defences(account: Account): string[] {
  const { leaseCheck, databaseGuard, gatewayToken } = account.rejections;
  const { reports, terms } = account.bank;
  return [
    'What the library did:',
    count(account.repetitions.replayed, 'repeated requests got the stored receipt'),
    count(
      account.duplicatesPrevented,
      'repeated charges had the same idempotency key, so the gateway ignored them',
    ),
    count(account.recovered, 'interrupted payments were finished in the background, without a retry'),
    count(
      staleWritesRejected(account),
      `stale writes were rejected: ${leaseCheck} by the lease check, ${databaseGuard} by the database, ${gatewayToken} by the gateway`,
    ),
    count(reports.written, 'runs of a scheduled job were each given to one worker'),
    count(terms.length, 'times a worker was elected as the only leader'),
  ];
}

function count(value: number, text: string): string {
  return `${String(value).padStart(NUMBER_WIDTH)} ${text}`;
}

/** Every double charge is named. */
function findings({ doublyCharged, problems, incidents }: Account): string[] {
  const all = [...incidents, ...problems];
  const more = all.length - MOST_PROBLEMS_SHOWN;
  return [
    ...doublyCharged.map(({ invoiceId, times }) => `invoice ${invoiceId} was charged ${times} times`),
    ...all.slice(0, MOST_PROBLEMS_SHOWN),
    ...(more > 0 ? [`and ${more} more`] : []),
  ];
}

function verdict(account: Account, unsafe: boolean): string[] {
  switch (verdictOf(account)) {
    case 'ok':
      return ['The money adds up: every invoice was charged exactly once, to the last cent.'];
    case 'incident':
      return ['The money adds up, but the run had the problems above.'];
    case 'not-finished':
      return [
        `The run did not finish: ${account.endedEarly}.`,
        `${account.charges} of ${account.invoices} invoices were charged, none of them twice, and ${account.settled} were booked.`,
        'If the machine is overloaded, try --workers 2.',
      ];
    case 'money-wrong':
      return [
        unsafe
          ? 'The money does not add up: this is what a plain TTL lock does.'
          : 'THE MONEY DOES NOT ADD UP.',
        ...(account.endedEarly ? [`The run also did not finish: ${account.endedEarly}.`] : []),
      ];
  }
}

function totalsLine({ totalsMinor }: Account): string[] {
  const sums = [...totalsMinor]
    .sort(([one], [other]) => one.localeCompare(other))
    .map(([currency, amountMinor]) => formatMoney({ amountMinor, currency }));
  return sums.length > 0 ? [`Charged in total: ${sums.join(', ')}.`] : [];
}

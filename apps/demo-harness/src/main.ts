import { randomBytes } from 'node:crypto';
import { statSync } from 'node:fs';

import { addsUp, type Account } from './account/account.js';
import { accountJson } from './account/account-json.js';
import { accountText } from './account/account-text.js';
import { planCheckouts } from './checkouts/checkout-plan.js';
import { checkoutText } from './checkouts/checkout-report.js';
import type { CheckoutRun } from './checkouts/checkout-run.js';
import { HELP, readOptions, type DemoOptions, type StoreChoice } from './command-line/demo-options.js';
import { InputError } from './command-line/input-error.js';
import { hasFault, planFaults } from './faults/fault-plan.js';
import { readInvoiceFile } from './invoices/invoice-file.js';
import type { InvoiceLine } from './invoices/invoice-line.js';
import { Progress } from './run/progress.js';
import { RunInterrupted } from './run/run-interrupted.js';
import type { ServeOptions } from './serve/billing-server.js';
import { storageFor, type StorageSettings } from './storage/storage-settings.js';
import { temporaryFolder } from './storage/temporary-folder.js';

const EXIT_UNUSABLE = 2;
const EXIT_FAILED = 1;
/** The exit code that shells use for Ctrl-C. */
const EXIT_INTERRUPTED = 130;
const SAME_KEYSTROKE_MS = 500;
/** For an invoice file this large, a progress message is printed first, because reading it takes seconds. */
const LARGE_FILE_BYTES = 4_000_000;

async function main(args: readonly string[]): Promise<number> {
  const options = readOptions(args);
  if (options === 'help') {
    process.stdout.write(HELP);
    return 0;
  }
  if (isLarge(options.input)) process.stderr.write(`reading ${options.input}\n`);
  const invoices = readInvoiceFile(options.input, {
    ...options,
    onSkipped: (count) =>
      process.stderr.write(`invoices skipped as paid, void or otherwise not due: ${count}\n`),
    onPartlyPaid: (count) =>
      process.stderr.write(`partly paid invoices, of which only the rest is charged: ${count}\n`),
    onIgnored: (headers) =>
      process.stderr.write(
        `columns not read: ${headers.join(', ')}; if one holds payments, name it "Amount paid" or "Amount due"\n`,
      ),
  });
  const { servePort: port } = options;
  return port === null ? settle(options, invoices) : serve({ ...options, port }, invoices);
}

function isLarge(file: string): boolean {
  try {
    return statSync(file).size >= LARGE_FILE_BYTES;
  } catch {
    return false; // readInvoiceFile() reports why the file cannot be read
  }
}

async function settle(options: DemoOptions, invoices: readonly InvoiceLine[]): Promise<number> {
  const { BillingRun } = await import('./run/billing-run.js'); // loaded late, so that an invalid option fails fast
  const plan = planFaults(
    options.seed,
    invoices.map(({ id }) => id),
    options.faults,
  );
  const progress = new Progress(process.stderr);
  let run = new BillingRun(options, invoices, plan, progress);
  let checkouts: CheckoutRun | undefined = undefined;
  endWithSignals(() => checkouts ?? run);
  const account = await run.settleAll(...place(options.store));

  // Select the invoices that got a fault, to run them again without the library for comparison. With --json that second
  // run is skipped: a program that reads the output does not need it, and should not wait for it.
  const struck = invoices.filter(({ id }) => hasFault(plan, id));
  let baseline: Account | undefined;
  if (!options.unsafe && !options.json && struck.length > 0 && addsUp(account)) {
    progress.note(`repeating the faults of ${struck.length} invoices without the library`);
    const store = { kind: 'embedded' } as const;
    run = new BillingRun({ ...options, store, unsafe: true }, struck, plan, progress);
    baseline = await run.settleAll(...place(store));
  }
  process.stdout.write(accountText(account, { ...options, baseline }));
  if (options.json) process.stdout.write(`${accountJson(account)}\n`);
  if (!addsUp(account)) return EXIT_FAILED;
  if (options.unsafe || options.json || options.faults !== 'all') return 0;

  progress.note('checkouts and payouts');
  const later = planCheckouts(options.seed);
  checkouts = new (await import('./checkouts/checkout-run.js')).CheckoutRun(later);
  const problems = await checkouts.run(place({ kind: 'embedded' })[0]);
  process.stdout.write(`\n${checkoutText(later, problems)}`);
  return problems.length === 0 ? 0 : EXIT_FAILED;
}

async function serve(options: ServeOptions, invoices: readonly InvoiceLine[]): Promise<number> {
  const { BillingServer } = await import('./serve/billing-server.js');
  const server = new BillingServer(options, invoices, (text) => process.stdout.write(text));
  endWithSignals(() => server);
  return server.serve(...place(options.store));
}

function place(store: StoreChoice): [StorageSettings, string] {
  const folder = temporaryFolder();
  return [storageFor(store, folder, randomBytes(4).toString('hex')), folder];
}

/**
 * The first SIGINT or SIGTERM stops the run gracefully, and a later one exits at once. A signal right after the first
 * does not count as a second one, because npm may forward the same Ctrl-C again.
 */
function endWithSignals(currentRun: () => { interrupt(): void; fail(reason: string): void }): void {
  let firstAtMs = Infinity;
  for (const signal of ['SIGINT', 'SIGTERM'] as const) {
    process.on(signal, () => {
      if (performance.now() - firstAtMs > SAME_KEYSTROKE_MS) process.exit(EXIT_INTERRUPTED);
      firstAtMs = Math.min(firstAtMs, performance.now());
      currentRun().interrupt();
    });
  }
  for (const event of ['uncaughtException', 'unhandledRejection'] as const) {
    process.on(event, (error) =>
      currentRun().fail(`the coordinator had an unhandled error: ${String(error)}`),
    );
  }
}

function exitCodeFor(error: unknown): number {
  if (error instanceof RunInterrupted) return EXIT_INTERRUPTED;
  process.stderr.write(`${error instanceof InputError ? error.message : String(error)}\n`);
  return error instanceof InputError ? EXIT_UNUSABLE : EXIT_FAILED;
}

process.exitCode = await main(process.argv.slice(2)).catch(exitCodeFor);

import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { drawUpAccount, type Account } from '../account/account.js';
import { missingReports } from '../account/bank.js';
import type { DemoOptions } from '../command-line/demo-options.js';
import type { FaultPlan } from '../faults/fault-plan.js';
import type { InvoiceLine } from '../invoices/invoice-line.js';
import type { InvoiceBook } from '../storage/invoice-book.js';
import type { StorageSettings } from '../storage/storage-settings.js';
import type { WorkerSettings } from '../worker/boot.js';
import type { FromWorker } from '../worker/messages.js';
import { Dispatcher } from './dispatcher.js';
import { GatewayProcess } from './gateway-process.js';
import { openBook, reasonOf } from './open-book.js';
import type { Progress } from './progress.js';
import { RunInterrupted } from './run-interrupted.js';
import { RunJournal } from './run-journal.js';
import { runTimes, WISHED_LEASE_MS, type RunTimes } from './run-times.js';
import { StallWatch } from './stall-watch.js';
import { WorkerDeaths } from './worker-deaths.js';
import { WorkerPool } from './worker-pool.js';

const POLL_MS = 250;
const GOODBYE_WITHIN_MS = 3_000;
/** To store or check so many takes seconds, which would otherwise pass without output. */
const MANY_INVOICES = 10_000;

/** One run: a gateway, a number of workers, and every invoice through their hands. */
export class BillingRun {
  readonly #journal = new RunJournal();
  readonly #ended = new AbortController();
  #interrupted = false;

  constructor(
    private readonly options: Pick<DemoOptions, 'store' | 'unsafe' | 'workers'>,
    private readonly invoices: readonly InvoiceLine[],
    private readonly plan: FaultPlan,
    private readonly progress: Progress,
  ) {}

  /**
   * `folder` is the run's own and takes the gateway's ledger.
   *
   * @throws {InputError} the store cannot be used; no process was started
   * @throws {RunInterrupted} after {@link interrupt}; no process is left
   */
  async settleAll(storage: StorageSettings, folder: string): Promise<Account> {
    const startedAtMs = performance.now();
    this.#announce('storing');
    const { book, times } = await openBook(storage, this.invoices, this.options.store, WISHED_LEASE_MS);
    const ledgerFile = join(folder, 'ledger.jsonl');
    const gateway = new GatewayProcess(
      {
        ledgerFile,
        dropRequestsOf: [...this.plan.lostRequests],
        dropResponsesOf: [...this.plan.lostResponses],
      },
      (what) => this.fail(what),
    );
    try {
      const gatewayAddress = await this.#unlessEnded(gateway.listening());
      const { unsafe } = this.options;
      if (gatewayAddress)
        await this.#work({ storage, gatewayAddress, ...times, unsafe }, runTimes(times), book);
      if (this.#interrupted) throw new RunInterrupted('interrupted');
      this.#announce('checking');
      return drawUpAccount({
        invoices: this.invoices,
        messages: 2 * this.invoices.length - this.plan.neverRetried.size,
        ledger: await gateway.ledger(),
        timeouts: gateway.timeouts,
        statuses: await book.statuses(this.#invoiceIds),
        bank: await book.bank(),
        paidOut: await book.paidOut(this.#invoiceIds),
        journal: this.#journal,
        durationMs: performance.now() - startedAtMs,
      });
    } finally {
      await gateway.stop();
      await book.close().catch((error: unknown) => this.progress.note(`not cleaned up: ${reasonOf(error)}`));
    }
  }

  /** Ends the run early. There will be an account, and it says why. */
  fail(reason: string): void {
    if (this.#journal.endedEarly) this.#journal.incidents.push(reason);
    else this.#journal.endedEarly = reason;
    this.#ended.abort();
  }

  /** Ends the run early and without an account. */
  interrupt(): void {
    this.#interrupted = true;
    this.#ended.abort();
  }

  async #work(
    settings: WorkerSettings,
    { stalledAfterMs, ...times }: RunTimes,
    book: InvoiceBook,
  ): Promise<void> {
    const deaths = new WorkerDeaths(
      (what) => this.#journal.incidents.push(what),
      (what) => this.fail(what),
    );
    const pool = new WorkerPool(this.options.workers, settings, {
      said: (worker, message) => {
        if (message.kind === 'settled' || message.kind === 'recovered') stall.progress();
        this.#note(message);
        this.#journal.noteWorkers(pool.isAnyAwake, performance.now());
        deaths.said(worker, message);
        dispatcher.said(worker, message);
        this.#show();
      },
      died: (worker, how) => {
        this.#journal.noteWorkers(pool.isAnyAwake, performance.now());
        deaths.died(worker, how);
        dispatcher.died(worker);
      },
    });
    const dispatcher = new Dispatcher(pool, this.#journal, {
      messages: this.#messages,
      strikes: this.plan.strikes,
      neverRetried: this.plan.neverRetried,
      onInvoiceDone: (id) => this.#journal.close(id),
      ...times,
    });
    const stall = new StallWatch(
      stalledAfterMs,
      () => pool.missing > 0,
      (reason) => this.fail(reason),
    );
    try {
      pool.start();
      await this.#unlessEnded(dispatcher.finished());
      if (settings.unsafe) return;
      await this.#unlessEnded(this.#recoveries(book));
      await this.#unlessEnded(this.#lateReports(book, 2 * times.pauseMs));
    } finally {
      stall.stop();
      dispatcher.stop();
      this.progress.end();
      await pool.stop(this.#ended.signal.aborted ? 0 : GOODBYE_WITHIN_MS);
    }
  }

  /** These may arrive after the dispatcher has stopped. */
  #note(message: FromWorker): void {
    if (message.kind === 'mailed') this.#journal.mailed.add(message.invoiceId);
    if (message.kind !== 'recovered') return;
    this.#journal.recovered += 1;
    if (this.plan.neverRetried.has(message.invoiceId)) this.#journal.settled(message.invoiceId, null);
  }

  /** Resolves when the payments that no client retries are done. It only reads their records. */
  async #recoveries(book: InvoiceBook): Promise<void> {
    const ids = [...this.plan.neverRetried];
    while (!this.#ended.signal.aborted && (await book.paidOut(ids)) < ids.length) await sleep(POLL_MS);
  }

  /**
   * Resolves when no nightly report is missing, or after `limitMs`. A worker that was paused or killed can hold up the
   * reports of several nights until its leases expire.
   */
  async #lateReports(book: InvoiceBook, limitMs: number): Promise<void> {
    const deadlineMs = performance.now() + limitMs;
    while (!this.#ended.signal.aborted && performance.now() < deadlineMs) {
      if (missingReports(await book.bank(), this.#journal.downtimeMs) === 0) return;
      await sleep(POLL_MS);
    }
  }

  /** Undefined when the run ended first. */
  async #unlessEnded<T>(work: Promise<T>): Promise<T | undefined> {
    const { signal } = this.#ended;
    if (signal.aborted) return undefined;
    const ended = new Promise<undefined>((resolve) =>
      signal.addEventListener('abort', () => resolve(undefined), { once: true }),
    );
    return Promise.race([work, ended]);
  }

  #announce(step: string): void {
    const { length } = this.invoices;
    if (length >= MANY_INVOICES) this.progress.note(`${step} ${length} invoices`);
  }

  #show(): void {
    const { settledInvoices: settled, pauses, kills } = this.#journal;
    this.progress.show({ settled, invoices: this.invoices.length, pauses, kills });
  }

  get #invoiceIds(): string[] {
    return this.invoices.map(({ id }) => id);
  }

  /** Unless its client never retries, each comes twice, and both may be out at the same time. */
  get #messages(): string[] {
    return this.#invoiceIds.flatMap((id) => (this.plan.neverRetried.has(id) ? [id] : [id, id]));
  }
}

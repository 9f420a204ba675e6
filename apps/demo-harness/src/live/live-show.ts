import { AggregatorRegistry, register } from 'prom-client';
import {
  catchError,
  defer,
  EMPTY,
  exhaustMap,
  ReplaySubject,
  share,
  takeUntil,
  timer,
  type Observable,
} from 'rxjs';

import type { InvoiceLine } from '../invoices/invoice-line.js';
import type { GatewayProcess } from '../run/gateway-process.js';
import type { RunTimes } from '../run/run-times.js';
import type { BankStatement } from '../storage/bank-book.js';
import type { InvoiceBook } from '../storage/invoice-book.js';
import type { WorkerSettings } from '../worker/boot.js';
import { bankView } from './bank-view.js';
import { LiveSession } from './live-session.js';
import type { LiveView } from './live-view.js';
import type { StoreCut } from './store-cut.js';

const EVERY_MS = 400;
/** Longer than the leases: whoever holds a lock loses it. */
const CUT_MS = 3_000;

/** Where the show takes place. */
export interface Stage {
  /** The first file. It is in the book already; when it is through, the same customers get new invoices. */
  readonly invoices: readonly InvoiceLine[];
  readonly book: InvoiceBook;
  readonly gateway: GatewayProcess;
  readonly store: StoreCut;
  readonly workers: WorkerSettings;
  readonly times: RunTimes;
}

/** Workers that pay invoices for as long as a viewer is connected. */
export class LiveShow {
  readonly #closed = new ReplaySubject<void>(1);
  #session: LiveSession | undefined;
  #unsafe: boolean;
  #files = 0;
  /** Charges in the ledger that were looked at. */
  #chargesSeen = 0;
  #isCut = false;
  /** What the tables of the bank said when the lock was chosen. */
  #bankBefore: BankStatement | undefined;

  /** The same for all pages that are open. With the first one the workers start. */
  readonly views: Observable<LiveView> = defer(() => timer(0, EVERY_MS)).pipe(
    exhaustMap(() => defer(() => this.#look()).pipe(catchError(() => EMPTY))), // busy now: it looks again soon
    takeUntil(this.#closed),
    share({ connector: () => new ReplaySubject(1), resetOnRefCountZero: () => timer(EVERY_MS) }),
  );

  /** @param onHopeless receives the reason why the show cannot go on */
  constructor(
    private readonly stage: Stage,
    private readonly onHopeless: (what: string) => void,
  ) {
    this.#unsafe = stage.workers.unsafe;
  }

  pause(worker: string): void {
    this.#session?.pause(worker);
  }

  kill(worker: string): void {
    this.#session?.kill(worker);
  }

  /** Takes the store away for some seconds. */
  async cutStore(): Promise<void> {
    if (this.#isCut) return;
    this.#isCut = true;
    await this.stage.store.cut?.(CUT_MS).catch(() => undefined); // a file that is too busy stays where it is
    this.#isCut = false;
  }

  /** Other workers begin, with a new file: what one lock has done is not blamed on the other. */
  async chooseLock(unsafe: boolean): Promise<void> {
    if (unsafe === this.#unsafe) return;
    const before = this.#session;
    this.#unsafe = unsafe;
    this.#session = this.#begin();
    await before?.stop();
    await this.stage.book.clearJobs();
    this.#bankBefore = undefined;
  }

  /** In the text format of Prometheus: those of this process and of all workers together. */
  async metrics(): Promise<string> {
    const own = await register.getMetricsAsJSON();
    return AggregatorRegistry.aggregate([own, ...((await this.#session?.metrics()) ?? [])]).metrics();
  }

  async close(): Promise<void> {
    this.#closed.next();
    await this.#session?.stop();
  }

  #begin(): LiveSession {
    const { workers, times } = this.stage;
    return new LiveSession({ ...workers, unsafe: this.#unsafe }, times, this.onHopeless);
  }

  async #look(): Promise<LiveView> {
    const session = (this.#session ??= this.#begin());
    if (session.needsInvoices) session.settle(await this.#nextFile());
    const { charges } = await this.stage.gateway.ledger(this.#chargesSeen);
    this.#chargesSeen += charges.length;
    session.charged(charges);
    const bank = await this.stage.book.bank();
    this.#bankBefore ??= bank;
    return {
      ...session.view(),
      bank: bankView(bank, this.#bankBefore, this.#unsafe),
      store: this.stage.store.cut === null ? 'none' : this.#isCut ? 'away' : 'there',
    };
  }

  async #nextFile(): Promise<readonly InvoiceLine[]> {
    const { invoices, book } = this.stage;
    const number = this.#files + 1;
    const file = number === 1 ? invoices : invoices.map((line) => ({ ...line, id: `${line.id}/${number}` }));
    if (number > 1) await book.add(file);
    this.#files = number;
    return file;
  }
}

import type { Rejecter } from '../worker/messages.js';

interface Acquisition {
  readonly worker: string;
  readonly token: number;
}

interface InvoiceHistory {
  readonly acquisitions: Acquisition[];
  readonly furtherAttempts: Set<number>;
  isSettled: boolean;
  /** The token of the first worker that reported the invoice as settled. */
  settledUnder: number | null;
}

/** What happened during a run, as it was seen to happen. */
export class RunJournal {
  pauses = 0;
  kills = 0;
  /** Deliveries whose result was replayed from the record. */
  replays = 0;
  /** Deliveries that met the same payment at work elsewhere: not acknowledged, and delivered again. */
  inProgress = 0;
  /** Clients that did not retry a payment that had begun. */
  clientsGone = 0;
  /** Payments that a recovery has finished. */
  recovered = 0;
  /** Why the run ended before all payments had. */
  endedEarly: string | null = null;
  /** The invoices whose receipt was mailed. */
  readonly mailed = new Set<string>();
  /** Things that must not happen, whatever the faults: each makes the run fail. */
  readonly incidents: string[] = [];
  readonly #rejections = new Map<Rejecter, number>();
  readonly #open = new Map<string, InvoiceHistory>();
  readonly #closed = { takeOvers: 0, furtherAttempts: 0 };
  #settledInvoices = 0;
  #downtimeMs = 0;
  #lastSeen: { readonly isAnyAwake: boolean; readonly atMs: number } | undefined;

  /** Call it whenever a worker may have booted, paused, resumed or died. */
  noteWorkers(isAnyAwake: boolean, atMs: number): void {
    if (!this.#lastSeen && !isAnyAwake) return;
    if (this.#lastSeen?.isAnyAwake === false) this.#downtimeMs += atMs - this.#lastSeen.atMs;
    this.#lastSeen = { isAnyAwake, atMs };
  }

  /** For how long no worker was awake, since the first one has booted. */
  get downtimeMs(): number {
    return this.#downtimeMs;
  }

  acquired(invoiceId: string, worker: string, token: number): void {
    this.#historyOf(invoiceId).acquisitions.push({ worker, token });
  }

  attempted(invoiceId: string, attempt: number): void {
    if (attempt > 1) this.#historyOf(invoiceId).furtherAttempts.add(attempt);
  }

  /** Attempts at a payment beyond the first one. One that found the lock busy has kept its number, and is no further one. */
  get furtherAttempts(): number {
    const open = [...this.#open.values()].reduce((sum, { furtherAttempts }) => sum + furtherAttempts.size, 0);
    return this.#closed.furtherAttempts + open;
  }

  /** `token` is null when the worker only got the replayed result of an earlier settlement. */
  settled(invoiceId: string, token: number | null): void {
    const history = this.#historyOf(invoiceId);
    if (!history.isSettled) this.#settledInvoices += 1;
    history.isSettled = true;
    history.settledUnder ??= token;
  }

  /** Reduces the history of an invoice to counts, so that the journal does not grow with the run. */
  close(invoiceId: string): void {
    const history = this.#open.get(invoiceId);
    if (!history) return;
    this.#open.delete(invoiceId);
    this.#closed.furtherAttempts += history.furtherAttempts.size;
    if (wasTakenOver(history)) this.#closed.takeOvers += 1;
  }

  /** The worker that was last to get the lock of this invoice. Undefined once the invoice is closed. */
  lastOwnerOf(invoiceId: string): string | undefined {
    const [first, ...others] = this.#open.get(invoiceId)?.acquisitions ?? [];
    return others.reduce((last, each) => (each.token > last.token ? each : last), first as Acquisition)
      ?.worker;
  }

  rejected(rejecter: Rejecter): void {
    this.#rejections.set(rejecter, this.rejections(rejecter) + 1);
  }

  rejections(rejecter: Rejecter): number {
    return this.#rejections.get(rejecter) ?? 0;
  }

  get settledInvoices(): number {
    return this.#settledInvoices;
  }

  /** Invoices that one worker began and another one took over. */
  get takeOvers(): number {
    return this.#closed.takeOvers + [...this.#open.values()].filter(wasTakenOver).length;
  }

  #historyOf(invoiceId: string): InvoiceHistory {
    const history = this.#open.get(invoiceId) ?? {
      acquisitions: [],
      furtherAttempts: new Set(),
      isSettled: false,
      settledUnder: null,
    };
    this.#open.set(invoiceId, history);
    return history;
  }
}

/** Tokens give the order, since messages of two processes do not. An acquisition after an orderly end is no takeover. */
function wasTakenOver({ acquisitions, settledUnder }: InvoiceHistory): boolean {
  const unfinished = acquisitions.filter(({ token }) => token <= (settledUnder ?? Infinity));
  return new Set(unfinished.map(({ worker }) => worker)).size > 1;
}

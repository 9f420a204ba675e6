import { EventEmitter, once } from 'node:events';

import type { MetricObject } from 'prom-client';

import { chargesByInvoice } from '../account/account.js';
import type { Step } from '../faults/fault-plan.js';
import type { Charge } from '../gateway/charge.js';
import type { InvoiceLine } from '../invoices/invoice-line.js';
import { formatMoney, totals } from '../../../demo-billing/src/money/money.js';
import { Dispatcher } from '../run/dispatcher.js';
import { RunJournal } from '../run/run-journal.js';
import type { RunTimes } from '../run/run-times.js';
import { WorkerDeaths } from '../run/worker-deaths.js';
import { WorkerPool } from '../run/worker-pool.js';
import type { WorkerProcess } from '../run/worker-process.js';
import type { WorkerSettings } from '../worker/boot.js';
import type { FromWorker } from '../worker/messages.js';
import type { LaneView, LateCall, RepeatedCall, SessionView, InvoiceView } from './live-view.js';

const WORKERS = 4;
const LATE_CALLS_SHOWN = 4;
/** So many invoices come before the first of them comes again. */
const REPEATED_AFTER = 2 * WORKERS;
const METRICS_WITHIN_MS = 500;
/** Where a pause hurts: with the money moved and the invoice not saved, on the way to the gateway, and in a transfer. They take turns. */
const PAUSED_AT: readonly Step[] = ['after-charge', 'before-charge', 'in-transfer'];

interface Lane {
  readonly worker: WorkerProcess;
  /** The name of the one that was killed before. */
  readonly instead: string | null;
}

/** Workers under one kind of lock, with invoices that keep coming, and what came of them. */
export class LiveSession {
  readonly #journal = new RunJournal();
  readonly #pool: WorkerPool;
  readonly #dispatcher: Dispatcher;
  readonly #invoices = new Map<string, InvoiceLine>();
  readonly #charges: Charge[] = [];
  readonly #late: LateCall[] = [];
  #lastRepeated: RepeatedCall | null = null;
  readonly #metrics = new Map<WorkerProcess, readonly MetricObject[]>();
  readonly #measured = new EventEmitter();
  readonly #ordered = new Set<WorkerProcess>();
  #lanes: Lane[] = [];
  #rejected = 0;
  #pauses = 0;

  /** @param onHopeless receives the reason why no worker can start */
  constructor(
    private readonly settings: WorkerSettings,
    private readonly times: RunTimes,
    onHopeless: (what: string) => void,
  ) {
    const deaths = new WorkerDeaths((what) => this.#journal.incidents.push(what), onHopeless);
    this.#pool = new WorkerPool(WORKERS, settings, {
      said: (worker, message) => {
        deaths.said(worker, message);
        this.#note(worker, message);
        this.#dispatcher.said(worker, message);
      },
      died: (worker, how) => {
        deaths.died(worker, how);
        const counted = this.#metrics.get(worker)?.filter(({ type }) => String(type) !== 'gauge'); // it holds nothing now
        if (counted) this.#metrics.set(worker, counted);
        this.#dispatcher.died(worker);
      },
    });
    this.#dispatcher = new Dispatcher(this.#pool, this.#journal, {
      messages: [],
      strikes: new Map(),
      ...times,
    });
    this.#pool.start();
  }

  get needsInvoices(): boolean {
    return this.#dispatcher.waiting < WORKERS;
  }

  /** Each invoice comes twice: no queue promises more than "at least once". */
  settle(invoices: readonly InvoiceLine[]): void {
    for (const invoice of invoices) this.#invoices.set(invoice.id, invoice);
    const ids = invoices.map(({ id }) => id);
    const messages: string[] = [];
    for (let i = 0; i < ids.length; i += REPEATED_AFTER) {
      const some = ids.slice(i, i + REPEATED_AFTER);
      messages.push(...some, ...some);
    }
    this.#dispatcher.add(messages);
  }

  /** What the gateway has charged since the last query. */
  charged(charges: readonly Charge[]): void {
    this.#charges.push(...charges.filter(({ invoiceId }) => this.#invoices.has(invoiceId)));
  }

  /** Stops the worker for longer than its lock lasts, at the next invoice that it pays. Then it wakes, and goes on. */
  pause(name: string): void {
    const worker = this.#find(name);
    if (!worker || this.#ordered.has(worker)) return;
    this.#ordered.add(worker);
    const step = PAUSED_AT[this.#pauses++ % PAUSED_AT.length] as Step;
    this.#dispatcher.order(worker, { kind: 'pause', step });
  }

  kill(name: string): void {
    const worker = this.#find(name);
    if (!worker) return;
    this.#journal.kills += 1;
    worker.kill();
  }

  async stop(): Promise<void> {
    this.#dispatcher.stop();
    await this.#pool.stop(0);
  }

  /** The metrics of all workers. A paused worker does not respond, so its last figures are used. */
  async metrics(): Promise<(readonly MetricObject[])[]> {
    const signal = AbortSignal.timeout(METRICS_WITHIN_MS);
    const responses = this.#pool.ready.map((worker) => {
      worker.requestMetrics();
      return once(this.#measured, worker.name, { signal });
    });
    await Promise.allSettled(responses);
    return [...this.#metrics.values()];
  }

  view(): SessionView {
    const byInvoice = chargesByInvoice(this.#charges);
    const due = [...byInvoice.keys()].map((id) => this.#invoices.get(id) as InvoiceLine);
    const [owed, charged] = [totals(due), totals(this.#charges)];
    const twice = due.filter(({ id }) => (byInvoice.get(id)?.length ?? 0) > 1);
    return {
      unsafe: this.settings.unsafe,
      leaseMs: this.settings.leaseMs,
      invoices: due.length,
      charges: this.#charges.length,
      customersChargedTwice: new Set(twice.map(({ tenant, customer }) => `${tenant}\n${customer}`)).size,
      chargedTwice: twice.map((invoice) => this.#invoiceView(invoice.id)).reverse(),
      money: [...charged].sort().map(([currency, amountMinor]) => {
        const owedMinor = owed.get(currency) ?? 0n;
        const text = (minor: bigint): string => formatMoney({ amountMinor: minor, currency });
        return {
          owed: text(owedMinor),
          charged: text(amountMinor),
          tooMuch: amountMinor === owedMinor ? null : text(amountMinor - owedMinor),
        };
      }),
      lanes: this.#lanesNow().map((lane) => this.#laneView(lane)),
      waiting: this.#dispatcher.waiting,
      rejected: this.#rejected,
      late: this.#late,
      repeated: this.#journal.replays,
      lastRepeated: this.#lastRepeated,
      incidents: this.#journal.incidents,
    };
  }

  #find(name: string): WorkerProcess | undefined {
    return this.#pool.workers.find((worker) => worker.name === name);
  }

  #note(worker: WorkerProcess, message: FromWorker): void {
    const invoiceId = worker.delivery?.invoiceId;
    if (message.kind === 'metrics') {
      this.#metrics.set(worker, message.metrics);
      this.#measured.emit(worker.name);
    }
    if (message.kind === 'struck') this.#ordered.delete(worker);
    if (invoiceId === undefined) return;
    const owner = this.#journal.lastOwnerOf(invoiceId);
    const other = owner === worker.name || owner === undefined ? null : owner;
    const about = { worker: worker.name, other, ...this.#invoiceView(invoiceId) };
    if (message.kind === 'replayed') this.#lastRepeated = about;
    if (message.kind !== 'rejected') return;
    this.#rejected += 1;
    if (message.isTransfer) this.#late.unshift({ ...about, wanted: 'transfer', other: null });
    else this.#late.unshift({ ...about, wanted: message.by === 'gateway-token' ? 'charge' : 'save' });
    this.#late.splice(LATE_CALLS_SHOWN);
  }

  #invoiceView(invoiceId: string): InvoiceView {
    const invoice = this.#invoices.get(invoiceId);
    return { invoiceId, customer: invoice?.customer ?? '', amount: invoice ? formatMoney(invoice) : '' };
  }

  /** Whoever replaces a dead worker takes its lane. */
  #lanesNow(): Lane[] {
    const { workers } = this.#pool;
    const fresh = workers.filter((worker) => !this.#lanes.some((lane) => lane.worker === worker));
    this.#lanes = this.#lanes.map((lane) => {
      const worker = workers.includes(lane.worker) ? undefined : fresh.shift();
      return worker ? { worker, instead: lane.worker.name } : lane;
    });
    this.#lanes.push(...fresh.map((worker) => ({ worker, instead: null })));
    return this.#lanes;
  }

  #laneView({ worker, instead }: Lane): LaneView {
    const { name, delivery, token, pausedForMs } = worker;
    const owner = delivery && this.#journal.lastOwnerOf(delivery.invoiceId);
    return {
      worker: name,
      instead,
      state: stateOf(worker),
      invoice: delivery && this.#invoiceView(delivery.invoiceId),
      token,
      willPause: this.#ordered.has(worker),
      leaseLeftMs: Math.max(0, this.settings.leaseMs - (pausedForMs ?? 0)),
      wakesInMs: pausedForMs === null ? null : Math.max(0, this.times.pauseMs - pausedForMs),
      successor: owner && owner !== name ? owner : null,
    };
  }
}

function stateOf({ ready, delivery, token, pausedForMs }: WorkerProcess): LaneView['state'] {
  if (!ready) return 'starts';
  if (pausedForMs !== null) return 'paused';
  if (!delivery) return 'idle';
  return token === null ? 'waits' : 'holds';
}

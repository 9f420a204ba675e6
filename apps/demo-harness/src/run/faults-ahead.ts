import type { Fault } from '../faults/fault-plan.js';
import type { WorkerProcess } from './worker-process.js';

interface Carried {
  readonly invoiceId: string;
  readonly fault: Fault;
  /** For this worker, whatever the invoice. */
  readonly ordered: boolean;
  met: boolean;
}

/** The planned faults that have not struck yet, and the workers that are on their way to one or stopped by it. */
export class FaultsAhead {
  readonly #planned: Map<string, Fault>;
  readonly #ordered = new Map<WorkerProcess, Fault>();
  readonly #carried = new Map<WorkerProcess, Carried>();

  constructor(strikes: ReadonlyMap<string, Fault>) {
    this.#planned = new Map(strikes);
  }

  awaits(invoiceId: string): boolean {
    return this.#planned.has(invoiceId);
  }

  /** While a worker is on its way to a fault, no other worker may settle that invoice: the fault would strike no more. */
  isOnItsWayTo(invoiceId: string): boolean {
    return [...this.#carried.values()].some((carried) => carried.invoiceId === invoiceId && !carried.met);
  }

  get carriers(): number {
    return this.#carried.size;
  }

  /** A viewer has requested a fault for this worker. */
  order(worker: WorkerProcess, fault: Fault): void {
    this.#ordered.set(worker, fault);
  }

  /** The fault goes with this delivery: the same message may be out twice, its fault may not. */
  handTo(worker: WorkerProcess, invoiceId: string): { fault?: Fault } {
    const planned = this.#planned.get(invoiceId);
    const fault = planned ?? this.#ordered.get(worker);
    if (!fault) return {};
    if (planned) this.#planned.delete(invoiceId);
    else this.#ordered.delete(worker);
    this.#carried.set(worker, { invoiceId, fault, ordered: !planned, met: false });
    return { fault };
  }

  struck(worker: WorkerProcess): void {
    const carried = this.#carried.get(worker);
    if (carried) carried.met = true;
  }

  /** The worker has responded or died. A step that it never came to is struck at another try. */
  leave(worker: WorkerProcess): void {
    const carried = this.#carried.get(worker);
    this.#carried.delete(worker);
    if (!carried || carried.met) return;
    if (carried.ordered) this.#ordered.set(worker, carried.fault);
    else this.#planned.set(carried.invoiceId, carried.fault);
  }
}

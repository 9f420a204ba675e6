import { join } from 'node:path';

import { ConsoleLogger, type INestApplication } from '@nestjs/common';

import type { DemoOptions } from '../command-line/demo-options.js';
import { InputError } from '../command-line/input-error.js';
import type { InvoiceLine } from '../invoices/invoice-line.js';
import { LiveShow } from '../live/live-show.js';
import { createOffice } from '../live/office.js';
import { cuttable } from '../live/store-cut.js';
import { GatewayProcess } from '../run/gateway-process.js';
import { openBook } from '../run/open-book.js';
import { RunInterrupted } from '../run/run-interrupted.js';
import { runTimes, WISHED_LEASE_MS } from '../run/run-times.js';
import { leaseTimes } from '../storage/lease-times.js';
import type { StorageSettings } from '../storage/storage-settings.js';
import { invitation } from './invitation.js';
import { ReplicaProcess } from './replica-process.js';

const REPLICAS = 2;
/** Whoever kills a replica in the middle of a payment waits this long for the response of the other one. */
const REPLICA_LEASE_MS = 5_000;
/** Long enough for a viewer to see what each worker does. */
const GATEWAY_TAKES_MS = 600;

export type ServeOptions = Pick<DemoOptions, 'store' | 'unsafe'> & { readonly port: number };

/**
 * For whoever wants to try it by hand: a page with workers that pay invoices while it is open, and two replicas that take
 * payments over HTTP. All of them share one store and one gateway.
 */
export class BillingServer {
  readonly #ended: Promise<never>;
  #end!: (why: Error) => void;

  constructor(
    private readonly options: ServeOptions,
    private readonly invoices: readonly InvoiceLine[],
    private readonly print: (text: string) => void,
  ) {
    this.#ended = new Promise((_, reject) => (this.#end = reject));
    this.#ended.catch(() => undefined); // it may be interrupted while no caller awaits it
  }

  /**
   * Serves until it is interrupted. `folder` is its own and takes the gateway's ledger.
   *
   * @throws {InputError} the store or the port cannot be used
   * @throws {RunInterrupted} after {@link interrupt}; no process is left
   */
  async serve(place: StorageSettings, folder: string): Promise<never> {
    const [invoice] = this.invoices;
    if (!invoice) throw new InputError('there is no invoice to pay; check --input');
    const store = await cuttable(place);
    const { storage } = store;
    const { book, times } = await openBook(storage, this.invoices, this.options.store, WISHED_LEASE_MS);
    const fail = (what: string): void => this.fail(what);
    const ledger = {
      ledgerFile: join(folder, 'ledger.jsonl'),
      takesMs: GATEWAY_TAKES_MS,
    };
    const gateway = new GatewayProcess(ledger, fail);
    let show: LiveShow | undefined;
    let office: INestApplication | undefined;
    let replicas: readonly ReplicaProcess[] = [];
    try {
      const gatewayAddress = await this.#unlessEnded(gateway.listening());
      const { unsafe } = this.options;
      const workers = { storage, gatewayAddress, ...times, unsafe };
      const [officePort, ...ports] = this.#ports;
      const { invoices } = this;
      show = new LiveShow({ invoices, book, gateway, store, workers, times: runTimes(times) }, fail);
      office = await openOffice(await createOffice({ ...workers, name: 'the page' }, show), officePort);
      const longer = leaseTimes(storage.locks.kind, REPLICA_LEASE_MS, times.leaseMs);
      replicas = ports.map((port) => new ReplicaProcess({ ...workers, ...longer, port }));
      const addresses = await this.#unlessEnded(Promise.all(replicas.map((each) => each.listening())));
      void Promise.all(replicas.map((each) => each.gone())).then(() => this.fail('no replica is left'));
      this.print(invitation(invoice, await office.getUrl(), addresses, gatewayAddress));
      return await this.#ended;
    } finally {
      await show?.close();
      await Promise.all([office?.close(), ...replicas.map((each) => each.stop())]);
      await gateway.stop();
      await book.close();
      store.close();
    }
  }

  fail(what: string): void {
    this.#end(new Error(what));
  }

  interrupt(): void {
    this.#end(new RunInterrupted('interrupted'));
  }

  /** That of the page, and those of the replicas. 0 takes free ports, otherwise they follow each other. */
  get #ports(): number[] {
    const { port } = this.options;
    return Array.from({ length: 1 + REPLICAS }, (_, i) => (port === 0 ? 0 : port + i));
  }

  #unlessEnded<T>(work: Promise<T>): Promise<T> {
    return Promise.race([work, this.#ended]);
  }
}

/** @throws {InputError} the port is taken */
async function openOffice(office: INestApplication, port = 0): Promise<INestApplication> {
  try {
    await office.listen(port, '127.0.0.1');
  } catch (error) {
    await office.close();
    throw new InputError(`cannot serve: ${(error as Error).message}`);
  }
  office.useLogger(new ConsoleLogger({ logLevels: ['warn', 'error'] }));
  return office;
}

import type { ChildProcess } from 'node:child_process';
import { once } from 'node:events';

import { parseLedgerReport, type Charge, type LedgerReport } from '../gateway/charge.js';
import type { FromGateway, GatewaySettings } from '../gateway/main.js';
import { exited, startChild } from '../processes/parent-side.js';
import { reasonOf } from './open-book.js';

const GATEWAY_PROGRAM = new URL('../gateway/main.js', import.meta.url);
const LEDGER_WITHIN_MS = 10_000;
const CHARGES_PER_PAGE = 2_000;

/** The payment gateway: a process of its own with a ledger of its own, as it belongs to another company. */
export class GatewayProcess {
  readonly timeouts = { beforeCharge: 0, afterCharge: 0 };
  readonly #child: ChildProcess;
  #stopping = false;
  #address = '';

  /** `onFailure` is called when the gateway ends on its own: without its ledger there is no account. */
  constructor(settings: GatewaySettings, onFailure: (what: string) => void) {
    this.#child = startChild(GATEWAY_PROGRAM, settings);
    this.#child.on('message', (message: FromGateway) => {
      if (message.kind === 'timeout') this.timeouts[message.when] += 1;
      if (message.kind === 'unhandled') onFailure(`the gateway failed: ${message.message}`);
    });
    this.#child.once('exit', (code, signal) => {
      if (!this.#stopping) onFailure(`the gateway exited unexpectedly (${signal ?? `exit code ${code}`})`);
    });
  }

  /** Resolves with its address once it takes requests. */
  async listening(): Promise<string> {
    const [message] = (await once(this.#child, 'message')) as [Exclude<FromGateway, { kind: 'timeout' }>];
    if (message.kind !== 'listening') throw new Error(`The gateway did not start: ${message.message}`);
    this.#address = message.address;
    return message.address;
  }

  /** @param after leaves out so many charges */
  async ledger(after = 0): Promise<LedgerReport> {
    const charges: Charge[] = [];
    for (;;) {
      const url = `${this.#address}/ledger?after=${after + charges.length}&limit=${CHARGES_PER_PAGE}`;
      const response = await fetch(url, { signal: AbortSignal.timeout(LEDGER_WITHIN_MS) }).catch(
        (cause: unknown) => {
          throw new Error(`The gateway's ledger cannot be read: ${reasonOf(cause)}`, { cause });
        },
      );
      const page = parseLedgerReport(await response.text());
      for (const charge of page.charges) charges.push(charge);
      if (page.charges.length < CHARGES_PER_PAGE) return { ...page, charges };
    }
  }

  /** Nothing is lost by it: every result was on disk before it was sent. */
  async stop(): Promise<void> {
    this.#stopping = true;
    const gone = exited(this.#child);
    this.#child.kill('SIGKILL');
    await gone;
  }
}

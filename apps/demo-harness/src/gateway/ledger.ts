import { randomUUID } from 'node:crypto';
import {
  closeSync,
  existsSync,
  fdatasyncSync,
  openSync,
  readFileSync,
  truncateSync,
  writeSync,
} from 'node:fs';

import type { ChargeRequest } from '../../../demo-billing/src/gateway/payment-gateway.js';
import { parseChargeRequest, toJson, type Charge, type LedgerReport } from './charge.js';

export type ChargeResponse =
  | { readonly kind: 'charged' | 'replayed'; readonly charge: Charge }
  /** A newer owner of the invoice was here before. */
  | { readonly kind: 'stale'; readonly highestToken: number }
  /** The idempotency key names another payment. */
  | { readonly kind: 'key-reused' };

/** One line of the ledger's file: a request, and what came of it. */
interface Entry {
  readonly request: ChargeRequest;
  readonly outcome: ChargeResponse['kind'];
  readonly chargeId: string | null;
}

/**
 * What was charged, in a file that only grows. Every result is on disk before it is sent, so that a gateway that comes
 * back remembers payments, keys and tokens alike.
 */
export class Ledger {
  readonly #charges: Charge[] = [];
  readonly #byKey = new Map<string, Charge>();
  readonly #highestToken = new Map<string, number>();
  #duplicatesPrevented = 0;
  #staleCallsRejected = 0;
  readonly #file: number;

  constructor(file: string) {
    for (const line of wholeLines(file)) this.#remember(parseEntry(line));
    this.#file = openSync(file, 'a');
  }

  /** Checks the token first, then the key; only a call that is neither stale nor a repetition moves money. */
  charge(request: ChargeRequest): ChargeResponse {
    const result = this.#decide(request);
    const chargeId = 'charge' in result ? result.charge.chargeId : null;
    this.#write({ request, outcome: result.kind, chargeId });
    return result;
  }

  /** Skips the first `after` charges, and lists at most `limit`. */
  report(after = 0, limit = Infinity): LedgerReport {
    return {
      charges: this.#charges.slice(after, after + limit),
      duplicatesPrevented: this.#duplicatesPrevented,
      staleCallsRejected: this.#staleCallsRejected,
    };
  }

  close(): void {
    closeSync(this.#file);
  }

  #decide(request: ChargeRequest): ChargeResponse {
    const { invoiceId, amountMinor, currency, fencingToken, idempotencyKey } = request;
    const highestToken = this.#highestToken.get(invoiceId);
    if (fencingToken !== undefined && highestToken !== undefined && fencingToken < highestToken) {
      return { kind: 'stale', highestToken };
    }
    const known = idempotencyKey === undefined ? undefined : this.#byKey.get(idempotencyKey);
    if (!known)
      return { kind: 'charged', charge: { chargeId: randomUUID(), invoiceId, amountMinor, currency } };
    return samePayment(known, request) ? { kind: 'replayed', charge: known } : { kind: 'key-reused' };
  }

  #write(entry: Entry): void {
    writeSync(this.#file, `${toJson(entry)}\n`);
    fdatasyncSync(this.#file);
    this.#remember(entry);
  }

  #remember({ request, outcome, chargeId }: Entry): void {
    const { invoiceId, amountMinor, currency, fencingToken, idempotencyKey } = request;
    if (outcome === 'stale') this.#staleCallsRejected += 1;
    else if (fencingToken !== undefined) this.#highestToken.set(invoiceId, fencingToken);
    if (outcome === 'replayed') this.#duplicatesPrevented += 1;
    if (outcome !== 'charged' || chargeId === null) return;
    const charge = { chargeId, invoiceId, amountMinor, currency };
    this.#charges.push(charge);
    if (idempotencyKey !== undefined) this.#byKey.set(idempotencyKey, charge);
  }
}

/** Text after the last line break was cut off by a crash before any response was sent, so it is dropped. */
function wholeLines(file: string): string[] {
  if (!existsSync(file)) return [];
  const written = readFileSync(file, 'utf8');
  const whole = written.slice(0, written.lastIndexOf('\n') + 1);
  if (whole !== written) truncateSync(file, Buffer.byteLength(whole));
  return whole.split('\n').slice(0, -1);
}

function parseEntry(line: string): Entry {
  const { request, outcome, chargeId } = JSON.parse(line) as Entry;
  return { request: parseChargeRequest(JSON.stringify(request)), outcome, chargeId };
}

function samePayment(one: Charge, other: ChargeRequest): boolean {
  return (
    one.invoiceId === other.invoiceId &&
    one.amountMinor === other.amountMinor &&
    one.currency === other.currency
  );
}

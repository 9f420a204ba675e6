import type { Payment } from './account.entity.js';

interface Line {
  readonly atMs: number;
  readonly text: string;
  /** Nothing for what concerns all payments. */
  readonly paymentId: string | undefined;
}

/** Faults that were over for so long have nothing to do with a payment. */
const BEFORE_MS = 10_000;

/** What happens in a world, so that a broken payment can be explained. It remembers this round and the one before. */
export class Story {
  readonly #startedMs = performance.now();
  #lastPage: Line[] = [];
  #page: Line[] = [];
  readonly #brokenPayments = new Set<string>();
  /** What went wrong: empty, as long as the money adds up. */
  readonly broken: string[] = [];

  record(text: string, paymentId?: string): void {
    this.#page.push({ atMs: performance.now() - this.#startedMs, text, paymentId });
  }

  recordViolation(what: string): void {
    this.broken.push(what);
  }

  /** With all that has happened to the payment, and around it. Later reports on the same payment are ignored. */
  recordPaymentViolation({ id, accountId, amount, way }: Payment, what: string): void {
    if (this.#brokenPayments.has(id)) return;
    this.#brokenPayments.add(id);
    this.recordViolation(`payment ${id} (${amount} into ${accountId}, ${way}) ${what}\n${this.#around(id)}`);
  }

  turnPage(): void {
    this.#lastPage = this.#page;
    this.#page = [];
  }

  #around(paymentId: string): string {
    const lines = [...this.#lastPage, ...this.#page];
    const fromMs = (lines.find((line) => line.paymentId === paymentId)?.atMs ?? 0) - BEFORE_MS;
    return lines
      .filter((line) => line.atMs >= fromMs && (line.paymentId ?? paymentId) === paymentId)
      .map(({ atMs, text }) => `${(atMs / 1_000).toFixed(3).padStart(10)} s  ${text}`)
      .join('\n');
  }
}

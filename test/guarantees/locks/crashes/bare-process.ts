// A replica whose payments have only the two decorators. Its provider knows no keys, and charges each time it is asked.
import { AsyncLocalStorage } from 'node:async_hooks';
import { appendFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { Injectable } from '@nestjs/common';
import { Idempotent, Locked } from 'nestjs-distributed-lock';

import { serve, type Payment } from './shop.js';

const CHARGE_MS = 15;
/** Far longer than a call needs to find its lock busy, and to free its record. */
const SETTLE_MS = 400;
const NEVER = new Promise<never>(() => undefined);

let ledger: string;
let isDoomed = false;
const calls = new Set<Payment>();
/** The loans whose payment stays in its work until the process dies. */
const stuck = new Set<string>();
/** The calls whose work has begun. A duplicate is another object with the same fields. */
const begun = new WeakSet<Payment>();
const currentCall = new AsyncLocalStorage<Payment>();

const write = (event: string, paymentId: string) => appendFileSync(ledger, `${paymentId} ${event}\n`);

/** If a retry has stopped the record during a pause, the error of the lost lock is the cause of that of the lost record. */
function codeOf(error: unknown): string {
  const { code, cause } = error as { code?: string; cause?: unknown };
  return code === 'IDEMPOTENCY_LEASE_LOST' && cause ? codeOf(cause) : String(code);
}

@Injectable()
class Loans {
  @Idempotent()
  @Locked('loan:<loanId>')
  async book(loanId: string, paymentId: string, cents: number) {
    write('charged', paymentId);
    begun.add(currentCall.getStore()!);
    if (isDoomed) await (stuck.add(loanId), NEVER);
    await sleep(CHARGE_MS);
    return { paymentId, cents };
  }
}

/**
 * Dies while each call is in its work, or waits for its lock. A kill within the round trip before or after the work
 * also stops a call, because the record cannot tell that from a kill in the work.
 */
async function dieInWork() {
  isDoomed = true;
  while (stuck.size === 0 || [...calls].some(({ loanId }) => !stuck.has(loanId))) await sleep(5);
  await sleep(SETTLE_MS);
  for (const call of calls) write(begun.has(call) ? 'killed' : 'waited', call.paymentId);
  process.kill(process.pid, 'SIGKILL');
}

serve({
  service: Loans,
  onOpen: (places) => (ledger = places.ledger),
  dieInWork: () => void dieInWork(),
  async around(payment, book) {
    if (stuck.size > 0) return NEVER;
    calls.add(payment);
    try {
      return await currentCall.run(payment, book);
    } catch (error) {
      if (begun.has(payment)) write(codeOf(error), payment.paymentId);
      throw error;
    } finally {
      calls.delete(payment);
    }
  },
});

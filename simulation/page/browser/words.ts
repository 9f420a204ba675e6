import type { Step, Tape } from '../../world/tape.js';
import { lostBy } from './minute.js';

export const NAMES = ['Amber', 'Teal', 'Violet'] as const;

export const who = (worker: number): string => `<b class="w${worker}">${NAMES[worker]}</b>`;
export const euros = (amount: number): string => `€${amount.toLocaleString('en')}`;
export const seconds = (ms: number): string => `${Number((ms / 1_000).toFixed(1))} s`;

/** The newest lock of which the database knows. */
export function newestLock({ steps }: Tape, atMs: number): number {
  return Math.max(
    0,
    ...steps.map((step) => (step.what === 'reads' && step.atMs <= atMs ? (step.no ?? 0) : 0)),
  );
}

/** What has happened, in a sentence. Undefined for everyday business. */
function news(step: Step, tape: Tape): string | undefined {
  const { worker, what, no, lost = 0, back, balance = 0, amount = 0, over = 0, atMs } = step;
  const me = who(worker);
  switch (what) {
    case 'freezes':
      return no ? `${me} freezes, with the lock in its hand.` : undefined;
    case 'wakes up':
      return no ? `${me} wakes up. For ${me}, no time has passed.` : undefined;
    case 'dies':
      return no
        ? `${me} is dead. Its lock is not: <b>every caller waits until it expires.</b>`
        : `${me} is dead, and starts again soon.`;
    case 'is cut off':
      return `${me} is cut off from the network, and does not know why.`;
    case 'is back':
      return `${me} is connected again.`;
    case 'gets the lock': {
      const before = tape.grants.find((grant) => grant.no === (no ?? 0) - 1);
      const wasLate = before && before.worker !== worker && isInside(tape, before.worker, atMs);
      return wasLate ? `The lock of ${who(before.worker)} has expired, so ${me} gets it.` : undefined;
    }
    case 'looks too late':
      return `${me} looks at its lock before it writes. It is gone, so ${me} starts again.`;
    case 'writes': {
      if (!lost && !back) return undefined;
      const all = lostBy(tape, atMs);
      const change = back
        ? `${euros(back)} is back by accident, ${euros(all)} is gone.`
        : `${euros(lost)} is gone${all > lost ? `, ${euros(all)} in all` : ''}.`;
      return `${me} writes ${balance - amount} + ${amount} over ${over}. <b class="bad">${change}</b>`;
    }
    case 'is refused':
      return `${me} writes with token ${no}. The database knows ${newestLock(tape, atMs)}: <b class="good">rejected.</b>`;
    default:
      return undefined;
  }
}

/** Everything that happens, for those who read the whole minute. */
export function lineOf(step: Step, tape: Tape): string {
  const { worker, what, amount = 0, balance = 0, lost, back } = step;
  const me = who(worker);
  if (what === 'writes' && !lost && !back)
    return `${me} books ${euros(amount)}. The account has ${euros(balance)}.`;
  if (what === 'reads') return `${me} reads ${euros(balance)}.`;
  if (what === 'looks') return `${me} looks at its lock. It is still there.`;
  return news(step, tape) ?? `${me} ${what}.`;
}

const STAYS_MS = 5_000;
const GRAVE_MS = 2_500;

/** What is worth saying at this moment. A loss or a rejection is not replaced at once. */
export function caption(tape: Tape, atMs: number): string | undefined {
  let said: { readonly atMs: number; readonly text: string; readonly isGrave: boolean } | undefined;
  for (const step of tape.steps) {
    if (step.atMs > atMs) break;
    const isGrave = step.what === 'is refused' || Boolean(step.lost || step.back);
    if (said?.isGrave && !isGrave && step.atMs < said.atMs + GRAVE_MS) continue;
    const text = news(step, tape);
    if (text) said = { atMs: step.atMs, text, isGrave };
  }
  return said && atMs - said.atMs < STAYS_MS ? said.text : undefined;
}

/** Whether the worker believes at this moment that it has the lock. */
export function isInside(tape: Tape, worker: number, atMs: number): boolean {
  return spanAt(tape, 'has the lock', worker, atMs) !== undefined;
}

export function spanAt(tape: Tape, kind: Tape['spans'][number]['kind'], worker: number, atMs: number) {
  return tape.spans.find(
    (span) => span.kind === kind && span.worker === worker && span.fromMs <= atMs && span.toMs > atMs,
  );
}

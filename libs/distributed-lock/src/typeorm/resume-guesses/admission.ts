// Decides when a call resumes a lock on a guess. `LockService` calls it in place of `RetainedLocks.take()`.
//
// A doubtful call is delayed, never rejected, because it may belong to a released program. The delays decide nothing
// about safety: however it enters, the call is provisional.

import {
  type Candidate,
  type Hold,
  isIdle,
  isProvisional,
  type LockRequest,
  type PendingCall,
  RESUMABLE,
  resume,
  RetainedLocks,
  type Timer,
} from '../../core/index.js';
import { warnOfGuess } from './guess-warnings.js';
import { watchedBy, type WatchedTransaction } from './watched-transaction.js';

/** An unidentified transaction that leaves its lock unused for this long may be waiting for a call of its own. */
const STALLED_MS = 100;
/** A call that is probably unrelated to the transaction first waits for half of its `waitMs`, up to this limit. */
const LONGEST_DOUBT_MS = 5_000;
/**
 * After this share of its `waitMs`, a call that may belong to the transaction ends the wait of a blocked provisional
 * call.
 */
const DEMAND_AFTER = 0.8;

export function takeOnGuess(call: PendingCall): Promise<Hold> {
  if (call.local) return takeContended(call);
  // This call is first in line for the key, so nothing can retain the lock before it.
  return call.candidates.length > 0 ? RetainedLocks.take(call) : call.acquire(call.request);
}

async function takeContended(call: PendingCall): Promise<Hold> {
  const { clock, request, candidates } = call;
  const withdrawals: (() => void)[] = [];
  const demand = (transactions: readonly WatchedTransaction[]): void => {
    for (const transaction of transactions) withdrawals.push(transaction.demand(request.qualifiedKey));
  };
  const passed = watchedOf(candidates.filter(({ evidence }) => evidence === 'passed'));
  demand(passed);
  // After an `await`, the stack no longer shows a caller that does not await this call.
  const earlyGuard = passed.length > 0 ? undefined : possibleOwners(call)[0]?.guard;
  const earlySite = earlyGuard?.callSite();
  const { waitMs } = request.timing;
  const timer = Number.isFinite(waitMs)
    ? clock.schedule(waitMs * DEMAND_AFTER, () => demand(possibleOwners(call)))
    : undefined;
  try {
    const hold = await (candidates.length > 0 ? takeByContext(call) : takeAfterStall(call));
    const { resumption } = hold;
    if (resumption && request.releasedBy === 'caller')
      for (const { lostUpdates } of retainersOf(hold)) lostUpdates.noteUnobserved(resumption);
    if (!resumption || !isProvisional(resumption)) return hold;
    const guard = earlyGuard ?? retainersOf(hold)[0]?.guard;
    if (!guard) return hold;
    const site = earlySite ?? guard.callSite();
    resumption.onEnd = (): void => void (isProvisional(resumption) && warnOfGuess(hold, site.text, guard));
    return hold;
  } finally {
    timer?.cancel();
    for (const withdraw of withdrawals) withdraw();
  }
}

/** A doubtful call first gives the transaction time to end. If that does end, the call needs no guess. */
async function takeByContext(call: PendingCall): Promise<Hold> {
  const delayMs = delayOf(call);
  if (delayMs === 0) return RetainedLocks.take(call);
  const candidates = call.candidates.map(({ locks }): Candidate => ({ locks, evidence: 'none' }));
  const acquired = await waitUntil(
    call.request,
    (request) => RetainedLocks.take({ ...call, candidates, request }),
    (wake) => call.clock.schedule(delayMs, wake),
  );
  return acquired ?? RetainedLocks.take(call);
}

/** Zero unless earlier calls gave stronger evidence of the retaining transaction than this call does. */
function delayOf({ candidates, local, request }: PendingCall): number {
  const retaining = candidates.filter(({ locks }) => local?.hold?.retainedBy?.has(locks));
  const [owner] = watchedOf(retaining);
  if (!owner || owner.guess === 'confirmed' || retaining.some(({ evidence }) => evidence === 'passed'))
    return 0;
  // Code that was started in the same tick as the transaction knows it only from `connect()`.
  if (owner.identification === 'by-context' && !owner.guard.enclosing().includes(owner.transaction))
    return doubtMs(request);
  return owner.transaction.isPassed ? Math.min(STALLED_MS, doubtMs(request)) : 0;
}

/** For a call that shows no transaction. It waits like any other, but resumes the lock if an unidentified transaction has stalled with it. */
async function takeAfterStall(call: PendingCall): Promise<Hold> {
  const { clock, request, local } = call;
  const isDue = ({ transaction, guess }: WatchedTransaction): boolean =>
    !transaction.isPassed ||
    guess === 'confirmed' ||
    request.timing.waitMs < 3 * STALLED_MS ||
    clock.monotonicMs() - request.requestedAtMs >= doubtMs(request);
  const resumable = (): Hold | undefined =>
    local?.hold && isIdle(local.hold) && unidentified(call).some(isDue) ? local.hold : undefined;
  const watchForStall = (wake: () => void): Pick<Timer, 'cancel'> => {
    let timer: Timer | undefined;
    // The transaction's own call arrives just after the lock became idle, so it is the first to see the same state twice.
    const poll = (before?: object): void => {
      const idle = resumable();
      const state = idle?.resumption ?? idle;
      if (state && state === before) wake();
      else timer = clock.schedule(STALLED_MS, () => poll(state));
    };
    poll();
    return { cancel: () => timer?.cancel() };
  };
  for (let mayResume = request.timing.waitMs < 3 * STALLED_MS; ; mayResume = true) {
    const stalled = mayResume && !request.signal?.aborted && resumable();
    if (stalled) return resume(stalled, call);
    const acquired = await waitUntil(request, call.acquire, watchForStall);
    if (acquired) return acquired;
  }
}

/** Waits in `acquire`. Resolves with undefined if `startWatch` wakes the call first. */
async function waitUntil(
  request: LockRequest,
  acquire: PendingCall['acquire'],
  startWatch: (wake: () => void) => Pick<Timer, 'cancel'>,
): Promise<Hold | undefined> {
  const { signal } = request;
  const aborter = new AbortController();
  const abort = (): void => aborter.abort(signal?.reason);
  if (signal?.aborted) abort();
  signal?.addEventListener('abort', abort);
  const watch = startWatch(() => aborter.abort(RESUMABLE));
  try {
    return await acquire({ ...request, signal: aborter.signal });
  } catch (error) {
    if (error === RESUMABLE) return undefined;
    throw error;
  } finally {
    watch.cancel();
    signal?.removeEventListener('abort', abort);
  }
}

function doubtMs({ timing }: LockRequest): number {
  return Math.min(timing.waitMs / 2, LONGEST_DOUBT_MS);
}

function possibleOwners(call: PendingCall): readonly WatchedTransaction[] {
  return call.candidates.length > 0 ? watchedOf(call.candidates) : unidentified(call);
}

function watchedOf(candidates: readonly Candidate[]): readonly WatchedTransaction[] {
  return candidates.flatMap(({ locks }) => watchedBy(locks) ?? []);
}

function retainersOf(hold: Hold | undefined): readonly WatchedTransaction[] {
  return [...(hold?.retainedBy ?? [])].flatMap((locks) => watchedBy(locks) ?? []);
}

function unidentified({ local }: PendingCall): readonly WatchedTransaction[] {
  return retainersOf(local?.hold).filter(({ identification }) => identification === 'unidentified');
}

// What must hold for our connections under every schedule of faults.
import { type Call, LOGIN_TIMEOUT_MS, type Run } from './play.js';
import type { Fault, Schedule } from './schedules.js';
import { REFUSAL } from './server.js';

interface Runs {
  readonly schedule: Schedule;
  readonly ours: Run;
  readonly plain: Run;
}

export const failed = ({ calls }: Run): Call[] => calls.filter(({ outcome }) => outcome !== 'ok');

const hasOnly = ({ faults }: Schedule, ...kinds: Fault['kind'][]) =>
  faults.every(({ kind }) => kinds.includes(kind));
const hasAny = ({ faults }: Schedule, ...kinds: Fault['kind'][]) =>
  faults.some(({ kind }) => kinds.includes(kind));

/** Blocking statements leave one connection free, so a half-open one can hold up more of them than in a plain pool. */
const blocksOnHalfOpen = (schedule: Schedule) =>
  schedule.priority === 'blocking' && hasAny(schedule, 'half-open');

/** How long after the last fault a call still began that failed or was slow. */
function recoveryMs({ calls, calmAtMs }: Run): number {
  const bad = calls.filter(({ outcome, tookMs = Infinity }) => outcome !== 'ok' || tookMs > 1_000);
  return Math.max(0, ...bad.map(({ atMs }) => atMs - calmAtMs));
}

const RULES: Record<string, (runs: Runs) => boolean> = {
  'calls succeed again once the last login has timed out': ({ schedule, ours }) =>
    schedule.closesEarly || recoveryMs(ours) <= LOGIN_TIMEOUT_MS + 500,

  // Slow and silent logins can fill either pool, and chance decides when the last of them begins.
  'the pool recovers at most 2.5 s after a plain one': ({ schedule, ours, plain }) =>
    schedule.closesEarly ||
    hasAny(schedule, 'silent logins', 'lost logins', 'slow logins', 'slow network') ||
    blocksOnHalfOpen(schedule) ||
    recoveryMs(ours) <= recoveryMs(plain) + 2_500,

  // Slow statements may have all turns or slots, and a connection is then idle on purpose.
  'no call times out beside an idle connection': ({ schedule, ours }) =>
    hasAny(schedule, 'half-open', 'stall', 'locked table', 'slow network') ||
    ours.calls.every(({ besideIdleMs = 0 }) => besideIdleMs < 500),

  'no call gets a refusal beside an idle connection': ({ schedule, ours }) =>
    schedule.closesEarly ||
    ours.calls.every(({ outcome, besideIdleMs = 0 }) => outcome !== REFUSAL || besideIdleMs < 20),

  'each call ends soon after twice its timeout': ({ schedule, ours }) =>
    ours.calls.every(({ tookMs = Infinity }) => tookMs <= 2 * schedule.timeoutMs + 1_200),

  'an ended session fails at most one call': ({ schedule, ours }) =>
    schedule.closesEarly ||
    !hasOnly(schedule, 'reset', 'terminated', 'burst', 'no calls') ||
    failed(ours).length <= ours.ended,

  'slow logins cause no more logins than in a plain pool': ({ schedule, ours, plain }) =>
    !hasOnly(schedule, 'slow logins', 'no calls') || ours.logins <= plain.logins,

  'the server has at most poolSize + 3 sessions': ({ schedule, ours }) =>
    ours.mostSessions <= schedule.poolSize + 3,

  'an error names only statements that the server has just run': ({ ours }) =>
    ours.calls.every(({ proofAgeMs = 0 }) => proofAgeMs <= 2_000),

  'the server refuses at most poolSize + 10 logins in a second': ({ schedule, ours: { refusedAtMs } }) =>
    refusedAtMs.every(
      (atMs, index) => (refusedAtMs[index + schedule.poolSize + 10] ?? Infinity) >= atMs + 1_000,
    ),

  'no turn, slot or connection is lost': ({ schedule: { poolSize }, ours: { capacity } }) =>
    !capacity || (capacity.atOnce === poolSize && capacity.inStall === poolSize + 2),

  'close() ends, and leaves no socket or timer': ({ ours: { leftOpen } }) =>
    leftOpen.isClosed && leftOpen.sockets === 0 && leftOpen.timers === 0,
};

export function brokenRules(runs: Runs): string[] {
  return Object.keys(RULES).filter((name) => !RULES[name]!(runs));
}

// Defines all metrics of this library. `SignalRecorder` records them, and `npm run generate` makes docs/reference/metrics.md
// and the Grafana dashboard from them, in this order. That script loads this file alone, so it may import only types and other metrics.

import { CALL_GAUGES } from './call-gauges.js';
import type { Labels, Reading, Signal } from './signal-shape.js';

const LOCK = ['store', 'template'] as const;
/** Histogram buckets for wait times, in seconds. They range from acquiring a free lock to waiting in a long queue. */
const WAIT_BUCKETS = [0.001, 0.005, 0.02, 0.1, 0.5, 1, 2.5, 5, 10, 30];
/** Histogram buckets for the duration of work, in seconds. They range from one statement to a job of an hour. */
const WORK_BUCKETS = [0.005, 0.02, 0.1, 0.5, 1, 5, 15, 60, 300, 900, 3_600];

const once = (labels?: Labels): Reading => ({ value: 1, labels });
const lasted = (durationMs: number, labels?: Labels): Reading => ({ value: durationMs / 1_000, labels });

export const SIGNALS: readonly Signal[] = [
  {
    name: 'distributed_lock.acquire.duration',
    kind: 'histogram',
    unit: 's',
    labels: [...LOCK, 'outcome'],
    help: 'How long calls waited for a lock. The outcome is "acquired", "gave-up" (the caller has cancelled), or the code of the error.',
    buckets: WAIT_BUCKETS,
    from: {
      acquired: ({ waitedMs }) => lasted(waitedMs, { outcome: 'acquired' }),
      refused: ({ waitedMs, code }) => lasted(waitedMs, { outcome: code }),
      'gave-up': ({ waitedMs }) => lasted(waitedMs, { outcome: 'gave-up' }),
    },
    known: [{ outcome: 'acquired' }, { outcome: 'LOCK_TIMEOUT' }],
  },
  {
    name: 'distributed_lock.hold.duration',
    kind: 'histogram',
    unit: 's',
    labels: [...LOCK, 'ending'],
    help: 'How long locks were held. The ending is "released" or "lost".',
    buckets: WORK_BUCKETS,
    from: {
      released: ({ heldMs }) => lasted(heldMs, { ending: 'released' }),
      'lease-lost': ({ heldMs }) => lasted(heldMs, { ending: 'lost' }),
    },
  },
  {
    name: 'distributed_lock.held',
    kind: 'gauge',
    labels: LOCK,
    help: 'Locks that this process holds now.',
    joined: 'sum',
    now: ({ held }) => held.map(({ store, template }) => ({ value: 1, labels: { store, template } })),
  },
  {
    name: 'distributed_lock.oldest_hold',
    kind: 'gauge',
    unit: 's',
    labels: LOCK,
    help:
      'How long this process has held its oldest lock. A value that keeps rising means that work hangs. The locks of ' +
      'leaders are omitted. So are those of scheduled runs, which fail by themselves if they hang, unless the job has ' +
      'maxHoldMs: Infinity.',
    joined: 'max',
    now: ({ held, jobKeys }) =>
      held
        .filter(({ qualifiedKey }) => !jobKeys.has(qualifiedKey))
        .map(({ store, template, holder }) => ({
          value: (holder.heldMs ?? 0) / 1_000,
          labels: { store, template },
        })),
  },
  {
    name: 'distributed_lock.waits',
    kind: 'counter',
    labels: LOCK,
    help: 'Calls that found their lock busy and began to wait.',
    from: { waiting: () => once() },
    known: [{}],
  },
  {
    name: 'distributed_lock.waiting',
    kind: 'gauge',
    labels: LOCK,
    help:
      'Calls of this process that wait for a lock now. If it stays high, look for the holder in the dashboard. A ' +
      'scheduled run that waits for the previous run of its job is not counted.',
    joined: 'sum',
    now: ({ waiting }) =>
      waiting.map(({ store, template, calls }) => ({ value: calls, labels: { store, template } })),
  },
  {
    name: 'distributed_lock.oldest_wait',
    kind: 'gauge',
    unit: 's',
    labels: LOCK,
    help: 'How long the longest-waiting call of this process has waited for its lock.',
    joined: 'max',
    now: ({ waiting }) =>
      waiting.map(({ store, template, waitedMs }) => ({
        value: waitedMs / 1_000,
        labels: { store, template },
      })),
  },
  {
    name: 'distributed_lock.awaited',
    kind: 'counter',
    unit: 's',
    labels: LOCK,
    help:
      'Seconds in which at least one call waited for a key, summed over the keys. If it grows by about one per ' +
      'second, calls queue all the time. Check whether a narrower key would do, such as one per invoice instead of ' +
      'one for all invoices.',
    from: { awaited: ({ awaitedMs }) => lasted(awaitedMs) },
    known: [{}],
  },
  {
    name: 'distributed_lock.skipped',
    kind: 'counter',
    labels: LOCK,
    help: 'Calls of methods with onBusy: "skip" that did not run, because the lock was busy.',
    from: { skipped: () => once() },
  },
  {
    name: 'distributed_lock.ticks_missed',
    kind: 'counter',
    labels: [...LOCK, 'reason'],
    help:
      'Scheduled runs that this replica gave up on, or found to be missed. If the dashboard shows one as missed and ' +
      'its work is still needed, repeat it there. The template is the name of the job. The reason is "no-replica" ' +
      '(none was up, or their timers were late), "not-started" (an error or a busy lock kept it from starting), "backlog" (100 runs were already ' +
      'queued), "expired" (it was found unfinished too late to catch up: after 50 minutes for a job that runs every ' +
      'minute, or 12 hours for an hourly or daily one) or "recovery-limit" (it was interrupted again after five ' +
      'automatic repeats).',
    from: {
      'tick-missed': ({ reason, earlier = [] }) => ({ value: 1 + earlier.length, labels: { reason } }),
    },
  },
  {
    name: 'distributed_lock.ticks_since_success',
    kind: 'gauge',
    labels: ['scheduled_job'],
    help:
      'How many ticks of a job have failed, were missed or have no recorded result since its last success, up to 10. ' +
      'Alert if it stays above 0. Each replica reports the same number, so aggregate with max.',
    joined: 'max',
    now: async ({ jobs }) =>
      (await jobs()).map(({ name, unsuccessfulTicks }) => ({
        value: unsuccessfulTicks.length,
        labels: { scheduled_job: name },
      })),
  },
  {
    name: 'distributed_lock.job_enabled',
    kind: 'gauge',
    labels: ['scheduled_job'],
    help: '1 if this replica schedules the job, and 0 if the job is disabled or stopped here.',
    joined: 'max',
    now: async ({ jobs }) =>
      (await jobs()).map(({ name, isEnabled }) => ({
        value: Number(isEnabled),
        labels: { scheduled_job: name },
      })),
  },
  {
    name: 'distributed_lock.job_paused',
    kind: 'gauge',
    labels: ['scheduled_job'],
    help: '1 while the job is paused.',
    joined: 'max',
    now: async ({ jobs }) =>
      (await jobs()).map(({ name, paused }) => ({ value: paused ? 1 : 0, labels: { scheduled_job: name } })),
  },
  {
    name: 'distributed_lock.leases_lost',
    kind: 'counter',
    labels: [...LOCK, 'reason'],
    help:
      'Locks that were lost while work ran under them. The reason is that of LEASE_LOST. After "expired" (not renewed ' +
      'in time) and "taken-over" (the store no longer has this owner), two owners may have run at once, so check the ' +
      'effects of the work outside fenced tables.',
    from: { 'lease-lost': ({ reason }) => once({ reason }) },
    known: [{ reason: 'expired' }, { reason: 'taken-over' }],
  },
  {
    name: 'distributed_lock.leases_uncertain',
    kind: 'counter',
    labels: [...LOCK, 'doubt'],
    help:
      'How often a holder could not tell whether it still had its lock. The lock is not lost yet. If the doubt is ' +
      '"unanswered", a renewal got no response, so check the store. If it is "clocks", the system clock has jumped or ' +
      'the machine was suspended.',
    from: { 'lease-uncertain': ({ doubt }) => once({ doubt }) },
    known: [{ doubt: 'unanswered' }],
  },
  {
    name: 'distributed_lock.renewal_delay',
    kind: 'histogram',
    unit: 's',
    labels: ['store'],
    help:
      'How much later than planned locks were renewed. It grows when the event loop is blocked. If it nears two ' +
      'thirds of ttlMs, locks are lost, so shorten the blocking work or raise ttlMs.',
    buckets: WAIT_BUCKETS,
    from: { renewed: ({ lateMs }) => lasted(lateMs) },
  },
  {
    name: 'distributed_lock.store_errors',
    kind: 'counter',
    labels: ['store', 'operation'],
    help: 'Store commands that failed or timed out. The operation is "acquire", "renew" or "release".',
    from: {
      'acquire-unanswered': () => once({ operation: 'acquire' }),
      'renewal-unanswered': () => once({ operation: 'renew' }),
      'release-unanswered': () => once({ operation: 'release' }),
    },
    known: [{ operation: 'acquire' }, { operation: 'renew' }, { operation: 'release' }],
  },
  {
    name: 'distributed_lock.forced_releases',
    kind: 'counter',
    labels: LOCK,
    help: 'Locks released with forceRelease().',
    from: { 'released-by-hand': () => once() },
  },
  {
    name: 'distributed_lock.order_inversions',
    kind: 'counter',
    labels: ['template', 'held_template'],
    help:
      'Calls that asked for a lock (template) while they held another (held_template), although earlier calls took ' +
      'the two in the opposite order. Such calls can block each other until they time out, so acquire both keys ' +
      'together: @Locked([keyA, keyB]).',
    from: { 'order-inversion': ({ heldTemplate }) => once({ held_template: heldTemplate }) },
  },
  {
    name: 'leader_election.is_leader',
    kind: 'gauge',
    labels: ['role'],
    help: '1 if this process leads, 0 if it is a candidate. For each role, the sum over all processes should be 1.',
    joined: 'sum',
    now: ({ roles }) =>
      roles.map(({ role, state }) => ({ value: state === 'leading' ? 1 : 0, labels: { role } })),
  },
  {
    name: 'leader_election.term',
    kind: 'gauge',
    labels: ['role'],
    help: 'The fencing token of the current leader. Each new leader has a higher one, so a change shows a new election.',
    joined: 'max',
    now: ({ roles }) =>
      roles.flatMap(({ role, term }) => (term === null ? [] : [{ value: term, labels: { role } }])),
  },
  {
    name: 'leader_election.transitions',
    kind: 'counter',
    labels: ['role', 'to'],
    help: 'How often this process became the leader ("leader"), or stopped being it ("follower").',
    from: {
      'term-began': ({ key }) => once({ role: key, to: 'leader' }),
      'term-ended': ({ key }) => once({ role: key, to: 'follower' }),
    },
  },
  {
    name: 'fence.stale_writes_refused',
    kind: 'counter',
    labels: ['entity', 'template'],
    help: 'Stale writes that the database rejected.',
    from: { 'stale-write-refused': ({ entity }) => once({ entity }) },
  },
  {
    name: 'fence.stale_writes_passed',
    kind: 'counter',
    labels: ['entity', 'template'],
    help:
      'Stale writes that passed because the guard has mode: "observe". Each may have overwritten the change of a ' +
      'newer owner.',
    from: { 'stale-write-passed': ({ entity }) => once({ entity }) },
  },
  {
    name: 'fence.unfenced_writes',
    kind: 'counter',
    labels: ['entity', 'path', 'refused'],
    help:
      'Writes to a fenced entity without its lock. Add the lock to the code that makes them. The path is the kind of ' +
      'write, such as "save()". The label refused is "true" if the write was rejected.',
    from: {
      'unfenced-write': ({ entity, path, refused }) => once({ entity, path, refused: String(refused) }),
    },
  },
  {
    name: 'fence.sessions_terminated',
    kind: 'counter',
    labels: ['template', 'store'],
    help:
      'Database sessions that were ended because their transaction was idle for too long, or blocked the next owner ' +
      'of its lock. Those transactions were rolled back. Look for paused processes, and for slow calls inside ' +
      'transactions.',
    from: { 'session-terminated': () => once() },
  },
  {
    name: 'fence.inserts_prevented',
    kind: 'counter',
    labels: ['entity'],
    help: 'Rows that insertOnce() did not insert, because they existed. Without the unique key, they would exist twice.',
    from: { 'insert-prevented': ({ entity }) => once({ entity }) },
  },
  {
    name: 'idempotency.calls',
    kind: 'counter',
    labels: ['template', 'outcome'],
    help:
      'Idempotent calls. The outcome is "first", "replayed" (a duplicate that was prevented), "taken-over" (a rerun ' +
      'after a crash), "in-progress" (a duplicate of a running call), "key-reused" (the same key with other data), ' +
      '"outcome-unknown" (an operator must settle the call), or "unprotected" (a run without a record, during an outage).',
    from: {
      'idempotency-claimed': ({ takenOver }) => once({ outcome: takenOver ? 'taken-over' : 'first' }),
      'idempotency-replayed': () => once({ outcome: 'replayed' }),
      'idempotency-in-progress': () => once({ outcome: 'in-progress' }),
      'idempotency-key-reused': () => once({ outcome: 'key-reused' }),
      'idempotency-outcome-unknown': () => once({ outcome: 'outcome-unknown' }),
      'idempotency-store-unanswered': ({ unprotected }) => ({
        value: unprotected ? 1 : 0,
        labels: { outcome: 'unprotected' },
      }),
    },
  },
  {
    name: 'idempotency.call.duration',
    kind: 'histogram',
    unit: 's',
    labels: ['template'],
    help: 'How long the work of idempotent calls took, if it was completed.',
    buckets: WORK_BUCKETS,
    from: { 'idempotency-completed': ({ ranForMs }) => lasted(ranForMs) },
  },
  {
    name: 'idempotency.wait.duration',
    kind: 'histogram',
    unit: 's',
    labels: ['template', 'outcome'],
    help: 'How long retries waited for the first call. The outcome is "replayed" or "in-progress".',
    buckets: WAIT_BUCKETS,
    from: {
      'idempotency-replayed': ({ waitedMs }) => lasted(waitedMs, { outcome: 'replayed' }),
      'idempotency-in-progress': ({ waitedMs }) => lasted(waitedMs, { outcome: 'in-progress' }),
    },
  },
  {
    name: 'idempotency.failures',
    kind: 'counter',
    labels: ['template', 'ending'],
    help:
      'Idempotent calls whose work threw an error. The ending says what a retry does: it runs the work again ' +
      '("freed"), gets the same error ("done"), or acts as after a crash, because the outcome is unknown ("lapsed"). ' +
      'After a crash, the option onCrash decides whether the work runs again, or onUnknown if a step has begun.',
    from: { 'idempotency-failed': ({ ending }) => once({ ending }) },
  },
  {
    name: 'idempotency.leases_lost',
    kind: 'counter',
    labels: ['template', 'reason'],
    help:
      'Idempotent calls that lost their claim on the record while their work ran, for example after a pause longer ' +
      'than leaseMs. A retry may have run the work at the same time, so check for duplicate effects.',
    from: { 'idempotency-lease-lost': ({ reason }) => once({ reason }) },
  },
  {
    name: 'idempotency.store_errors',
    kind: 'counter',
    labels: ['template', 'step'],
    help:
      'Idempotency store commands that failed or timed out. The label step names the command: "claim" (before the ' +
      'work), "renew" (during it), "settle" (storing its outcome) or "journal" (the stored steps of a call). An unprotected ' +
      'run counts as a failed claim.',
    from: { 'idempotency-store-unanswered': ({ step }) => once({ step }) },
  },
  {
    name: 'idempotency.record_losses',
    kind: 'counter',
    labels: ['store'],
    help:
      'How often this process found that the store had lost its records, after a flush or a restart without ' +
      'persistence. Completed calls may then run again, so check for duplicate effects, and turn on persistence.',
    from: { 'idempotency-records-lost': () => once() },
  },
  {
    name: 'idempotency.repairs',
    kind: 'counter',
    labels: ['template', 'by'],
    help:
      'Idempotent calls that an operator has settled or restarted, from code or in the dashboard. Changes on the ' +
      'command line are not counted. The label by names the method: "resolveStep", "recoverNow", "resolve" or ' +
      '"forget".',
    from: { 'idempotency-repaired': ({ by }) => once({ by }) },
  },
  ...CALL_GAUGES,
];

/**
 * Converts a metric's OpenTelemetry name to its Prometheus name. For example, `distributed_lock.acquire.duration`
 * becomes `distributed_lock_acquire_duration_seconds`.
 */
export function prometheusName({ name, unit, kind }: Pick<Signal, 'name' | 'unit' | 'kind'>): string {
  return name.replaceAll('.', '_') + (unit ? '_seconds' : '') + (kind === 'counter' ? '_total' : '');
}

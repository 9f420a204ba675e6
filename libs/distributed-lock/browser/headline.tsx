import type { ComponentChildren, JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

import type { LockDetails, DashboardView } from '../src/operations/dashboard/view.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import { printable } from '../src/core/errors/printable.js';
import { shownState } from '../src/jobs/nest/shown-state.js';
import { changeQuery } from './api.js';
import { callCount } from './calls.js';
import {
  callHash,
  callName,
  duration,
  heldFor,
  lockHash,
  plural,
  processName,
  resumeAdvice,
  storeName,
  usualTime,
} from './format.js';
import { byUrgency, needsAction } from './jobs.js';
import { remainingSeconds, state } from './state.js';
import { PAUSE_LIMITS } from './tick-dialog.js';
import { Time } from './widgets.js';

interface Status {
  /** Identifies the status. Screen readers announce the title only when this id changes, not each second. */
  readonly id: string;
  readonly tone?: 'look' | 'away';
  readonly title: ComponentChildren;
  readonly text?: ComponentChildren;
  readonly link?: string;
}

/** The most urgent fact, on top of the page. */
export function Headline(): JSX.Element {
  const { id, tone = '', title, text, link } = currentStatus();
  const heading = useRef<HTMLHeadingElement>(null);
  const [announcement, announce] = useState('');
  useLayoutEffect(() => announce(heading.current?.textContent ?? ''), [id]);
  return (
    <>
      <div class={`verdict ${tone}`} id="verdict">
        <div class="wrap">
          <div>
            <h1 ref={heading}>{title}</h1>
            <p>{text}</p>
          </div>
          <div>
            {link && (
              <a class="button" href={link}>
                What can I do?
              </a>
            )}
          </div>
        </div>
      </div>
      <div class="sr" role="status">
        {announcement}
      </div>
    </>
  );
}

function currentStatus(): Status {
  const { view, disconnected } = state;
  const asOf = (
    <>
      You see what was true at <Time agoMs={0} />.{' '}
    </>
  );
  if (disconnected)
    return {
      id: 'disconnected',
      tone: 'away',
      title: [<b>The application</b>, ' does not respond.'],
      text: [
        view && asOf,
        'It may be restarting. If this lasts, reload the page: you may have been signed out.',
      ],
    };
  if (!view) return { id: 'loading', title: 'Loading…' };
  if (view.awayMs === null) {
    // In order of urgency: a hanging lock, unfinished calls, and then an unrenewed lock, which expires by itself.
    if (view.worst?.condition === 'long') return stuck(view, view.worst);
    const ofCalls = view.calls && unfinished(view.calls);
    if (ofCalls) return { ...ofCalls, text: [ofCalls.text, ' ', troubledJobs(view)] };
    if (view.worst) return stuck(view, view.worst);
    if (view.recordsLostAgoMs !== undefined && !view.contended) return RECORDS_LOST;
    if (view.contended) return contended(view, view.contended);
    // Many jobs take seconds to read, and one of them may have failed.
    if (!view.jobs) return { id: 'loading', title: 'Loading the scheduled jobs…' };
    return unsuccessfulJob(view) ?? pausedJob(view) ?? incompleteList(view) ?? healthy(view);
  }
  return {
    id: 'unavailable',
    tone: 'away',
    title: (
      <>
        <b>{storeName(view)}</b> has not responded for <b class="tick">{duration(view.awayMs)}</b>.
      </>
    ),
    text: [
      view.ageMs > 0 && asOf,
      'Work that holds a lock is signalled to stop when its lease expires. ',
      'New work that needs a lock is rejected before it starts.',
    ],
  };
}

const TICK_VERDICTS: Readonly<Record<string, string>> = {
  failed: ' has failed.',
  missed: ' was missed.',
  interrupted: ' was interrupted.',
};

function unsuccessfulJob({ jobs }: DashboardView): Status | undefined {
  const [job, ...others] = byUrgency(jobs?.list ?? []).filter(needsAction);
  const tick = job?.unresolvedTicks[0];
  if (!job || !tick) return undefined;
  const shown = shownState(job, tick);
  const pausedCount = jobs?.list.filter(({ paused }) => paused).length ?? 0;
  return {
    id: `job ${job.name}`,
    tone: 'look',
    title: [
      tick.plannedAt === job.lastTick?.plannedAt ? 'The last run of ' : 'An earlier run of ',
      <b>{job.name}</b>,
      TICK_VERDICTS[shown] ?? ' has left no record.',
    ],
    text: [
      shown === 'interrupted' ? 'No replica has taken it over. ' : 'No replica repeats it by itself. ',
      pausedCount > 0 && `${plural(pausedCount, 'job is', 'jobs are')} paused. `,
      others.length > 0 && `${plural(others.length, 'other job needs', 'other jobs need')} a look too.`,
    ],
  };
}

function troubledJobs({ jobs }: DashboardView): string {
  const troubled = jobs?.list.filter(needsAction).length ?? 0;
  return troubled > 0 ? `${plural(troubled, 'scheduled job needs', 'scheduled jobs need')} a look too.` : '';
}

function pausedJob({ jobs }: DashboardView): Status | undefined {
  const [job, ...others] = jobs?.list.filter(({ paused }) => paused) ?? [];
  if (!job) return undefined;
  return {
    id: `paused ${job.name}`,
    tone: 'look',
    title: [
      <b>{job.name}</b>,
      others.length > 0 ? ` and ${plural(others.length, 'other job')} are paused.` : ' is paused.',
    ],
    text: PAUSE_LIMITS,
  };
}

const RECORDS_LOST: Status = {
  id: 'records-lost',
  tone: 'look',
  title: [<b>Idempotency records were lost</b>, ' in the last 24 hours.'],
  text: 'Completed calls may have run again. Check for duplicates.',
};

/** Undefined if no call is known to need attention. */
function unfinished(calls: NonNullable<DashboardView['calls']>): Status | undefined {
  if (calls.isUnavailable)
    return {
      id: 'calls-unavailable',
      tone: 'away',
      title: [<b>The idempotency store</b>, ' does not respond.'],
      text: 'It is unknown whether calls are unfinished.',
    };
  const total = callCount(calls);
  if (total === 0) return undefined;
  const rows = [...calls.unfinished, ...calls.reported];
  const call = rows.find((row) => (row.unfinished ?? row.record)?.state === 'abandoned') ?? rows[0];
  const title = [
    (calls.next || calls.incomplete) && 'At least ',
    <b>{plural(total, 'call')}</b>,
    total === 1 ? ' is unfinished.' : ' are unfinished.',
  ];
  if (!call) return { id: `unfinished ${total}`, tone: 'look', title };
  const { id, method, advice, failedRetries = 0 } = call;
  return {
    id: `unfinished ${total} ${id} ${call.status}`,
    tone: 'look',
    title,
    text: [
      <b>{callName(call)}</b>,
      ` (${printable(method)}): `,
      failedRetries > 0 && `${plural(failedRetries, 'retry has', 'retries have')} failed. `,
      advice,
    ],
    link: state.openCall?.key === id ? undefined : callHash({ key: id }),
  };
}

/** Takes the place of the all-clear. */
function incompleteList({ calls }: DashboardView): Status | undefined {
  if (!calls?.incomplete) return undefined;
  return {
    id: 'calls-incomplete',
    tone: 'look',
    title: [<b>The list of calls</b>, ' is incomplete.'],
    text: printable(calls.incomplete),
  };
}

function healthy({ only, refused, repeats }: DashboardView): Status {
  const writes = plural(refused.total, 'stale write was', 'stale writes were');
  const calls = plural(repeats.total, 'duplicate call');
  return {
    id: 'healthy',
    title: <b>Nothing is stuck{only && ` in ${only}`}.</b>,
    text:
      refused.total + repeats.total > 0
        ? `In the last 24 hours ${writes} rejected, and ${calls} did not run twice.`
        : 'No stale write and no replayed call was reported in the last 24 hours.',
  };
}

/** The holder looks healthy, but callers are delayed or have timed out. */
function contended({ open }: DashboardView, lock: LockDetails): Status {
  const callers = lock.waiting > 0 ? plural(lock.waiting, 'caller waits', 'callers wait') : undefined;
  const failed = lock.failed + lock.retries;
  const timeouts = `${plural(failed, 'call')} ${lock.retries > 0 ? 'failed' : 'timed out'}`;
  return {
    id: `contended ${lock.id}`,
    tone: failed > 0 ? 'look' : undefined,
    title: [callers ? `${callers} for ` : `${timeouts} on `, <b>{readableKey(lock.id)}</b>, '.'],
    text: [
      `The holder, ${processName(lock.holder.name)}, has held it for ${heldFor(lock)}.`,
      callers && failed > 0 && ` ${timeouts} on it.`,
      usualTime(lock),
    ],
    link: open?.id === lock.id ? undefined : lockHash(lock.id),
  };
}

function stuck({ troubled, open, calls }: DashboardView, lock: LockDetails): Status {
  const [holder, key] = [<b>{processName(lock.holder.name)}</b>, <b>{readableKey(lock.id)}</b>];
  const isUnrenewed = lock.condition === 'silent';
  const text = isUnrenewed
    ? `The lock expires in ${remainingSeconds(lock)} s. ${demand(lock)} ${resumeAdvice(lock.guards)}`
    : `It has renewed the lock in time, but its work seems to hang. ${demand(lock)}${usualTime(lock)}`;
  const unfinishedCalls = calls ? callCount(calls) : 0;
  const others = troubled > 1 && (
    <button class="link" onClick={() => changeQuery({ only: 'look' })}>
      {plural(troubled - 1, 'more lock needs', 'more locks need')} a look
    </button>
  );
  return {
    id: `${lock.condition} ${lock.holder.token} ${lock.id}`,
    tone: 'look',
    title: isUnrenewed
      ? [holder, ' stopped renewing while holding ', key, '.']
      : [holder, ' has held ', key, ' for ', <b class="tick">{heldFor(lock)}</b>, '.'],
    text: [
      text,
      ' ',
      unfinishedCalls > 0 && `${plural(unfinishedCalls, 'call is', 'calls are')} unfinished. `,
      others,
    ],
    link: open?.id === lock.id ? undefined : lockHash(lock.id),
  };
}

function demand({ waiting, failed, retries }: LockDetails): string {
  if (waiting > 0) return `${plural(waiting, 'caller waits', 'callers wait')} for it.`;
  if (retries > 0) return `${plural(retries, 'retry of its call has', 'retries of its call have')} failed.`;
  return failed > 0 ? `${plural(failed, 'call')} timed out on it, and may retry.` : 'It has no waiters.';
}

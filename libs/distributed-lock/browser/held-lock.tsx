import type { JSX } from 'preact';

import type { LockDetails, DashboardView } from '../src/operations/dashboard/view.js';
import { shellCommand } from '../src/core/activity/format.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import {
  callHash,
  classes,
  clockTime,
  duration,
  heldFor,
  plural,
  processName,
  resumeAdvice,
  usualTime,
} from './format.js';
import { search } from './navigation.js';
import { isOutdated, remainingSeconds, showToast, state, update } from './state.js';
import { LeaseBar, Time } from './widgets.js';

const MAX_WAITERS = 5;
/** An owner that acquires a lock this soon after its forced release counts as the successor. */
const TAKEOVER_MS = 60_000;

export function HeldLock({ view, lock }: { view: DashboardView; lock: LockDetails }): JSX.Element {
  const { holder, condition, ttlMs } = lock;
  const isCurrent = !isOutdated();
  const [diagnosis, advice] = diagnose(lock, view);
  return (
    <>
      <p class="status-line">
        Held by <b>{processName(holder.name)}</b> for <b class="tick">{heldFor(lock)}</b>.
      </p>
      <div class={classes({ advice: true, look: isCurrent && condition !== 'fine' })}>
        <b>{diagnosis}</b> {advice}
      </div>
      <div class="acts">
        <button class="button" onClick={() => void copySummary(lock)}>
          Copy as text
        </button>
        {view.mayRelease && isCurrent && (
          <button class="button" onClick={() => update({ releasing: lock })}>
            Force release…
          </button>
        )}
      </div>
      {!view.mayRelease && (
        <p class="small soft">
          This page is read-only. To force the release, run this where LOCK_STORE is set:
          <code class="run">{releaseCommand(lock, view.flags)}</code>
        </p>
      )}
      <h3>Lease</h3>
      <div class={classes({ big: true, silent: condition === 'silent' })}>
        <LeaseBar lock={lock} />
        <span>{`${remainingSeconds(lock)} of ${Math.round(ttlMs / 1_000)} s`}</span>
      </div>
      {isCurrent && condition === 'fine' && (
        <p class="small soft">
          The holder renews at the mark. If it stops renewing, the lock expires when the bar is empty.
        </p>
      )}
      {lock.calls.length > 0 && <Waiters lock={lock} />}
    </>
  );
}

function diagnose(lock: LockDetails, { taken }: DashboardView): [diagnosis: string, advice: string] {
  if (isOutdated())
    return [
      'This may be out of date.',
      'If the store stays unavailable, the holder is signalled to stop when its lease expires.',
    ];
  const release = taken.find(
    ({ key, token, agoMs }) =>
      key === lock.key && token !== lock.holder.token && agoMs < (lock.holder.heldMs ?? 0) + TAKEOVER_MS,
  );
  if (release && lock.condition !== 'silent' && lock.permits === undefined)
    return [
      'The lock has a new owner since its release.',
      `${lock.recordId ? 'A recovery, a retry or another call' : 'Another caller'}` +
        `${release.holder === lock.holder.name ? ' in the same process' : ''} holds it now. ` +
        'If that hangs too, another release does not help. Find out what the work waits for.',
    ];
  switch (lock.condition) {
    case 'silent':
      return [
        'The holder stopped renewing.',
        `It was paused, killed or cut off. The lock is free when its lease expires. ${resumeAdvice(lock.guards)}`,
      ];
    case 'long':
      return [
        'The holder has renewed in time, but its work seems to hang.',
        `The lock does not expire while it renews. Check ${processName(lock.holder.name)} first. ` +
          'If it cannot finish, force the release.',
      ];
    case 'fine':
      return [
        'No renewal is overdue.',
        (lock.retries > 0
          ? `${plural(lock.retries, 'retry of its call has', 'retries of its call have')} failed.`
          : '') + (usualTime(lock) || ' How long this work usually takes is unknown.'),
      ];
  }
}

function Waiters({ lock }: { lock: LockDetails }): JSX.Element {
  const more = lock.calls.length - MAX_WAITERS;
  return (
    <>
      <h3>Waiting</h3>
      <ol>
        {lock.calls.slice(0, MAX_WAITERS).map(({ name, calls, waitedMs }) => (
          <li class="pair">
            <span>
              {processName(name)}
              {calls > 1 && <span class="soft">, {calls} calls</span>}
            </span>
            <span>{duration(waitedMs)}</span>
          </li>
        ))}
      </ol>
      {more > 0 && <p class="soft">and {plural(more, 'more process', 'more processes')}</p>}
    </>
  );
}

export function Facts({ lock }: { lock: LockDetails }): JSX.Element {
  const { holder, permits, template, methods, guards, others } = lock;
  const showOthers = (): void => {
    search(holder.name);
    location.hash = '#/';
  };
  const facts = Object.entries({
    'Taken at': holder.heldMs !== null && <Time agoMs={holder.heldMs} zone="short" />,
    Token: <code>{holder.token}</code>,
    Permit: permits && `one of ${permits}`,
    Lock: <code>{template}</code>,
    'Locked by': methods.length > 0 && <code>{methods.join(', ')}</code>,
    Call: lock.recordId && (
      <a class="link" href={callHash({ key: lock.recordId })}>
        Show the idempotent call that holds it
      </a>
    ),
    'Stale writes': guards.length
      ? `to ${guards.join(' and ')} are rejected`
      : `${processName(holder.name)} can still write after the release: nothing rejects it.`,
    'Same holder': others ? (
      <button class="link" onClick={showOthers}>
        holds {plural(others, 'more lock')}
      </button>
    ) : (
      'holds nothing else'
    ),
  });
  return (
    <>
      <h3>Facts</h3>
      <dl class="facts">{facts.map(([name, value]) => value && [<dt>{name}</dt>, <dd>{value}</dd>])}</dl>
    </>
  );
}

function releaseCommand({ name, key, holder, guards }: LockDetails, flags: DashboardView['flags']): string {
  const tenant = name === key ? '' : decodeURIComponent(name.slice(1, -key.length - 1));
  return shellCommand('release', key, {
    ...flags,
    tenant,
    token: `${holder.token}`,
    reason: 'it hangs',
    fence: guards.length > 0 && { variable: 'DATABASE_URL' },
  });
}

async function copySummary(lock: LockDetails): Promise<void> {
  const { id, holder, waiting } = lock;
  const since = clockTime(new Date(state.observedAtMs - (holder.heldMs ?? 0)), 'short');
  const text =
    `"${readableKey(id)}" has been held by ${processName(holder.name)} for ${heldFor(lock)}, since ${since}. ` +
    `Waiting: ${waiting}. Token ${holder.token}.`;
  try {
    await navigator.clipboard.writeText(text);
    showToast('Copied');
  } catch {
    prompt('Copy this text:', text); // the clipboard needs HTTPS and permission
  }
}

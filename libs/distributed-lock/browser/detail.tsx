import type { ComponentChildren, JSX } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';

import type { DashboardView } from '../src/operations/dashboard/view.js';
import type { LockStatus } from '../src/core/activity/lock-views.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import { printable } from '../src/core/errors/printable.js';
import { lookUp } from './api.js';
import { duration, processName } from './format.js';
import { Facts, HeldLock } from './held-lock.js';
import { usePolled } from './polling.js';
import { describeStaleWrite, Time, Timeline } from './widgets.js';

/** The panel of one lock. Render it with `key={id}`, so that each lock gets a new one. */
export function Detail({ view, id }: { view: DashboardView; id: string }): JSX.Element {
  const lock = view.open;
  const heading = useRef<HTMLHeadingElement>(null);
  useLayoutEffect(() => heading.current?.focus({ preventScroll: true }), []);
  return (
    <section id="detail" aria-labelledby="detail-key">
      <header>
        <h2 id="detail-key" tabIndex={-1} ref={heading}>
          {readableKey(lock?.id ?? id)}
        </h2>
        <a class="button quiet" href="#/">
          Close
        </a>
      </header>
      {lock ? <HeldLock view={view} lock={lock} /> : <UnlistedLock id={id} view={view} />}
      <History view={view} lockKey={lock?.key ?? (view.hasTenants ? id.replace(/^~[^:]*:/, '') : id)} />
      {lock && <Facts lock={lock} />}
    </section>
  );
}

/** No process has reported the lock, so it is read from the store. */
function UnlistedLock({ id, view }: { id: string; view: DashboardView }): JSX.Element {
  const status = usePolled(id, () => lookUp(id));
  if (!status) return <p class="status-line">Loading…</p>;
  if (status instanceof Error) return <p class="status-line">{status.message}</p>;
  const mayHaveMissed = !status.holder && view.hasTenants && !id.startsWith('~');
  return (
    <p class="status-line">
      {mayHaveMissed
        ? `A tenant may hold it. To look that up, search for ~TENANT:${readableKey(id)}`
        : describeStatus(status)}
    </p>
  );
}

function describeStatus({ holder, remainingMs }: LockStatus): ComponentChildren {
  if (!holder) return 'It is not held. The next caller gets it at once.';
  if (holder.token === null)
    return `No work runs under it. It was released, and stays taken for ${duration(remainingMs ?? 0)}.`;
  const since = holder.heldMs === null ? '' : ` for ${duration(holder.heldMs)}`;
  return ['At the last lookup, ', <b>{processName(holder.name)}</b>, ` had held it${since}.`];
}

function History({ view, lockKey }: { view: DashboardView; lockKey: string }): JSX.Element | null {
  const writes = view.lateWrites.filter(({ key }) => readableKey(key) === readableKey(lockKey));
  const releases = view.taken.filter(({ key }) => readableKey(key) === readableKey(lockKey));
  const events: (readonly [agoMs: number, label: string, text: string])[] = [
    ...writes.map((write) => [write.agoMs, 'Stale write rejected:', describeStaleWrite(write)] as const),
    ...releases.map(
      ({ agoMs, holder, reason }) =>
        [agoMs, 'Force-released:', `${processName(holder)} lost it. ${printable(reason)}`] as const,
    ),
  ];
  if (events.length === 0) return null;
  const holder = view.open?.holder;
  if (holder?.heldMs) events.push([holder.heldMs, processName(holder.name), 'acquired it, and holds it now']);
  events.sort(([one], [next]) => one - next);
  return (
    <>
      <h3>Recent activity{view.hasTenants && ' of this key, in all tenants'}</h3>
      {writes.slice(0, 3).map((write) => (
        <Timeline write={write} />
      ))}
      <ol class="log">
        {events.map(([agoMs, label, text]) => (
          <li>
            <Time agoMs={agoMs} />
            <span>
              <b>{label}</b> {text}
            </span>
          </li>
        ))}
      </ol>
    </>
  );
}

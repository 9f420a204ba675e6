import type { JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

import type { DashboardView } from '../src/dashboard/view.js';
import { repeatTick } from './api.js';
import { classes, clockTime } from './format.js';
import { isOutdated, showToast, state } from './state.js';

type JobStatus = NonNullable<DashboardView['jobs']>['list'][number];
type TickStatus = JobStatus['unsuccessfulTicks'][number];

const LABELS = {
  running: 'Running',
  done: 'Done',
  failed: 'Failed',
  missed: 'Missed',
  ended: 'Ended, result unknown',
  unknown: 'No record',
} as const;

export const isRepeatable = (tick: TickStatus | null): boolean =>
  tick?.state === 'failed' || tick?.state === 'missed';
/** The view is JSON, so its dates arrive as text. */
const isoOf = (at: Date): string => new Date(at).toISOString();
const timeOf = (at: Date): string => clockTime(new Date(at), 'short');

/** The scheduled jobs that match the search. Failed and missed ones come first. */
export function Jobs({ view: { jobs, mayRelease } }: { view: DashboardView }): JSX.Element | null {
  const [repeating, setRepeating] = useState<JobStatus>();
  const find = state.query.find.trim().toLowerCase();
  const rows = jobs?.list.filter(({ name }) => name.toLowerCase().includes(find)) ?? [];
  if (rows.length === 0) return null;
  rows.sort((a, b) => Number(isRepeatable(b.lastTick)) - Number(isRepeatable(a.lastTick)));
  return (
    <section
      id="jobs"
      class={classes({ stale: isOutdated() || !!jobs?.isOutdated })}
      aria-label="Scheduled jobs"
    >
      <h2>Scheduled jobs {jobs?.isOutdated && <span class="soft">could not be updated</span>}</h2>
      <ul>
        {rows.map((job) => {
          const { name, schedule, nextTickAt, lastTick } = job;
          const tick = job.unsuccessfulTicks.find(isRepeatable);
          return (
            <li class={classes({ look: isRepeatable(lastTick) })}>
              <span class="key">{name}</span>
              <span>
                <b>{LABELS[lastTick?.state ?? 'unknown']}</b>{' '}
                {lastTick && <span class="soft small">{timeOf(lastTick.plannedAt)}</span>}
              </span>
              <span class="soft small">
                {schedule}
                {nextTickAt && ` · next ${timeOf(nextTickAt)}`}
              </span>
              {tick && mayRelease && (
                <button class="button" aria-label={`Repeat ${name}`} onClick={() => setRepeating(job)}>
                  Repeat…
                </button>
              )}
              {tick && !mayRelease && (
                <code class="run">{`jobs.repeat(${JSON.stringify(name)}, new Date("${isoOf(tick.plannedAt)}"))`}</code>
              )}
            </li>
          );
        })}
      </ul>
      {repeating && <RepeatDialog job={repeating} onClose={() => setRepeating(undefined)} />}
    </section>
  );
}

/** Confirms a repeat. It sends the planned time, so it never repeats a later tick. */
function RepeatDialog({ job, onClose }: { job: JobStatus; onClose: () => void }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const [isSending, setSending] = useState(false);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const submit = async (event: Event): Promise<void> => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    setSending(true);
    const result = await repeatTick(job.name, fields.get('tick') as string, fields.get('reason') as string);
    dialog.current?.close();
    showToast(result instanceof Error ? result.message : `${job.name} is ${result.state}.`);
  };
  return (
    <dialog ref={dialog} aria-labelledby="repeat-title" onClose={onClose}>
      <h2 id="repeat-title">Repeat {job.name}?</h2>
      <form method="dialog" onSubmit={(event) => void submit(event)}>
        <p class="advice look">
          <b>The job runs from its start.</b> Only its completed idempotent calls are replayed. Everything
          else happens again.
        </p>
        <label>
          Tick
          <select name="tick">
            {job.unsuccessfulTicks.filter(isRepeatable).map(({ plannedAt, state: result }) => (
              <option value={isoOf(plannedAt)}>{`${timeOf(plannedAt)}, ${result}`}</option>
            ))}
          </select>
        </label>
        <label>
          Reason, kept in the log
          <input name="reason" required maxLength={200} autocomplete="off" autofocus />
        </label>
        <div class="acts">
          <button type="button" class="button" onClick={() => dialog.current?.close()}>
            Cancel
          </button>
          <button class="button stop" disabled={isSending}>
            Repeat the tick
          </button>
        </div>
      </form>
    </dialog>
  );
}

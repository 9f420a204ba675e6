import type { JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

import { changeTick, ConfirmationRequired, showChange } from './api.js';
import { isoOf, timeOf } from './format.js';
import { showToast } from './state.js';
import { DialogButtons, ReasonField } from './widgets.js';

export interface TickAction {
  readonly kind: keyof typeof TEXTS;
  readonly name: string;
  /** Absent for an action on the whole job. */
  readonly plannedAt?: Date;
  /** True if the last repeat was rejected. That may have happened after its response. */
  readonly wasRejected?: boolean;
}

export const PAUSE_LIMITS = 'A pause ends if the store loses its data.';

const TEXTS = {
  repeat: {
    title: (name: string) => `Repeat ${name}?`,
    effect: 'The job runs from its start.',
    advice:
      'Its completed perTick calls are replayed. Everything else may happen again. Settle its stopped calls first, because they are rejected until then.',
    button: 'Repeat the tick',
  },
  handled: {
    title: (name: string) => `Mark ${name} as handled?`,
    effect: 'The job does not run.',
    advice:
      'The tick counts as done, and can no longer be repeated. A payment that it has begun may still be made.',
    button: 'Mark the tick',
  },
  pause: {
    title: (name: string) => `Pause ${name}?`,
    effect: 'Its ticks are skipped until you resume it.',
    advice: `A run that has started goes on. ${PAUSE_LIMITS}`,
    button: 'Pause the job',
  },
  resume: {
    title: (name: string) => `Resume ${name}?`,
    effect: 'It runs again from its next tick on.',
    advice: 'Skipped ticks do not run by themselves.',
    button: 'Resume the job',
  },
  run: {
    title: (name: string) => `Run ${name} now?`,
    effect: 'Its latest tick runs from its start.',
    advice: 'Its completed perTick calls are replayed. Everything else runs again.',
    button: 'Run the job',
  },
} as const;

const EXPIRED_RECORDS =
  'A call of this tick has no record. Either no run has reached it, or a release before 0.8 wrote its record, which has expired. It would then run a second time.';

/** Confirms an action on a job or a tick. For a tick, it sends the planned time, so it never changes a later tick. */
export function TickDialog({
  kind,
  name,
  plannedAt,
  wasRejected,
  onClose,
}: TickAction & { onClose: () => void }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const [isSending, setSending] = useState(false);
  const [risk, setRisk] = useState(wasRejected ? EXPIRED_RECORDS : undefined);
  const { title, effect, advice, button } = TEXTS[kind];
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const submit = async (event: Event): Promise<void> => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    const [reason, confirmed] = [fields.get('reason') as string, fields.has('confirmed')];
    setSending(true);
    const target = plannedAt ? { plannedAt: isoOf(plannedAt) } : { action: kind };
    const route = kind === 'handled' ? 'repeat/handled' : 'repeat';
    const result = await changeTick(route, { name, ...target, reason, confirmed });
    if (!(result instanceof ConfirmationRequired)) await showChange();
    setSending(false);
    // The last sentence tells a programmer how to confirm. Here, the checkbox does that.
    if (result instanceof ConfirmationRequired)
      return setRisk(result.message.replace(/ To accept the risk.*/, ''));
    dialog.current?.close();
    showToast(result instanceof Error ? result.message : `${name} is ${result.state}.`);
  };
  return (
    <dialog ref={dialog} aria-labelledby="tick-title" onClose={onClose}>
      <h2 id="tick-title">{title(name)}</h2>
      <form method="dialog" onSubmit={(event) => void submit(event)}>
        {plannedAt && <p>This is the tick of {timeOf(plannedAt)}.</p>}
        <p class="advice look" role="alert">
          <b>{risk ? 'Completed work may run again.' : effect}</b> {risk ?? advice}
        </p>
        {kind !== 'resume' && <ReasonField autofocus />}
        {risk && (
          <label class="sure">
            <input type="checkbox" name="confirmed" required /> I accept that completed work may run again
          </label>
        )}
        <DialogButtons label={button} isSending={isSending} />
      </form>
    </dialog>
  );
}

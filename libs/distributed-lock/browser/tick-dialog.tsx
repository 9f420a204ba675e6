import type { JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

import { changeTick, ConfirmationRequired } from './api.js';
import { isoOf, timeOf } from './format.js';
import { showToast } from './state.js';

export interface TickAction {
  readonly route: 'repeat' | 'repeat/handled';
  readonly name: string;
  readonly plannedAt: Date;
  /** True if the last repeat was rejected. That may have happened after its response. */
  readonly wasRejected?: boolean;
}

const EXPIRED_RECORDS =
  'A call of this tick has no record. Either no run has reached it, or a release before 0.8 wrote its record, which has expired. It would then run a second time.';

/** Confirms a repeat, or that a tick needs none. It sends the planned time, so it never changes a later tick. */
export function TickDialog({
  route,
  name,
  plannedAt,
  wasRejected,
  onClose,
}: TickAction & { onClose: () => void }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const [isSending, setSending] = useState(false);
  const [risk, setRisk] = useState(wasRejected ? EXPIRED_RECORDS : undefined);
  const isRepeat = route === 'repeat';
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const submit = async (event: Event): Promise<void> => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    const [reason, confirmed] = [fields.get('reason') as string, fields.has('confirmed')];
    setSending(true);
    const result = await changeTick(route, { name, plannedAt: isoOf(plannedAt), reason, confirmed });
    setSending(false);
    // The last sentence tells a programmer how to confirm. Here, the checkbox does that.
    if (result instanceof ConfirmationRequired)
      return setRisk(result.message.replace(/ To accept the risk.*/, ''));
    dialog.current?.close();
    showToast(result instanceof Error ? result.message : `${name} is ${result.state}.`);
  };
  return (
    <dialog ref={dialog} aria-labelledby="tick-title" onClose={onClose}>
      <h2 id="tick-title">{isRepeat ? `Repeat ${name}?` : `Mark ${name} as handled?`}</h2>
      <form method="dialog" onSubmit={(event) => void submit(event)}>
        <p>This is the tick of {timeOf(plannedAt)}.</p>
        <p class="advice look" role="alert">
          {risk
            ? [<b>Completed work may run again.</b>, ' ', risk]
            : isRepeat
              ? [
                  <b>The job runs from its start.</b>,
                  ' Its completed perTick calls are replayed. Everything else may happen again.',
                ]
              : [
                  <b>The job does not run.</b>,
                  ' The tick counts as done, and can no longer be repeated. A payment that it has begun may still be made.',
                ]}
        </p>
        <label>
          Reason, kept in the log
          <input name="reason" required maxLength={200} autocomplete="off" autofocus />
        </label>
        {risk && (
          <label class="sure">
            <input type="checkbox" name="confirmed" required /> I accept that completed work may run again
          </label>
        )}
        <div class="acts">
          <button type="button" class="button" onClick={() => dialog.current?.close()}>
            Cancel
          </button>
          <button class="button stop" disabled={isSending}>
            {isRepeat ? 'Repeat the tick' : 'Mark the tick'}
          </button>
        </div>
      </form>
    </dialog>
  );
}

import type { JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

import type { CallAction, CallView } from '../src/idempotency/index.js';
import { printable } from '../src/core/errors/printable.js';
import { outlineOf } from '../src/idempotency/journal/result-shapes.js';
import { describeAction } from '../src/idempotency/operator/call-texts.js';
import { settle, showChange } from './api.js';
import { callName, identityOf } from './format.js';
import { rememberNames } from './settled-names.js';
import { showToast, update } from './state.js';
import { DialogButtons, ReasonField } from './widgets.js';

/** Confirms a change. It sends the revision of `call`, so it never changes a call that has moved on. */
export function SettleDialog({ call, action }: { call: CallView; action: CallAction }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const [problem, setProblem] = useState('');
  /** True while the server asks again. An edit of the result takes that back. */
  const [isDoubted, setDoubted] = useState(false);
  const [isSending, setSending] = useState(false);
  useLayoutEffect(() => dialog.current?.showModal(), []);

  const { label, consequence } = describeAction(action, call);
  const submit = async (event: Event): Promise<void> => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    const [result, reason] = [fields.get('result') as string | null, fields.get('reason') as string];
    setSending(true);
    rememberNames([call]);
    const { id, revision, unfinished } = call;
    const step = ['completed', 'refused', 'no-effect'].includes(action) ? unfinished?.step : undefined;
    const report = await settle(id, {
      action,
      step,
      revision,
      reason,
      result: result?.trim() ? result : undefined,
      confirmed: isDoubted && fields.has('sure'),
    });
    setSending(false);
    if (report instanceof Error) return setProblem(report.message);
    if (report.outcome === 'unconfirmed') {
      setDoubted(true);
      return setProblem(report.message);
    }
    dialog.current?.close();
    await showChange();
    showToast(printable(report.message));
  };
  return (
    <dialog ref={dialog} aria-labelledby="settle-title" onClose={() => update({ settling: undefined })}>
      <h2 id="settle-title">
        {callName(call)}: {label.toLowerCase()}?
      </h2>
      <form method="dialog" onSubmit={(event) => void submit(event)}>
        <p class={action === 'recover' ? 'advice' : 'advice look'}>{printable(consequence)}</p>
        <p class="soft">{identityOf(call)}</p>
        <p class="soft">If the call has moved on by then, nothing happens.</p>
        {(action === 'completed' || action === 'resolve') && (
          <label>
            What the {action === 'resolve' ? 'method' : 'step'} would have returned, as JSON
            <input
              name="result"
              autocomplete="off"
              autocapitalize="off"
              spellcheck={false}
              placeholder={action === 'completed' ? (outlineOf(call.unfinished?.resultShape) ?? '') : ''}
              onInput={() => setDoubted(false)}
            />
          </label>
        )}
        <ReasonField placeholder="Checked at the provider" />
        <p class="problem" role="alert">
          {printable(problem)}
        </p>
        {isDoubted && (
          <label class="sure">
            <input type="checkbox" name="sure" /> I am sure
          </label>
        )}
        <DialogButtons label="Confirm" isSending={isSending} />
      </form>
    </dialog>
  );
}

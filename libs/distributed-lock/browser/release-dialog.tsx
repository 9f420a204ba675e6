import type { JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

import type { LockDetails } from '../src/operations/dashboard/view.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import { forceRelease, showChange } from './api.js';
import { plural, processName } from './format.js';
import { isOutdated, showToast, state, update } from './state.js';
import { DialogButtons, ReasonField } from './widgets.js';

/** Confirms a forced release. It sends the token of `lock`, so it never releases a later holder. */
export function ReleaseDialog({ lock }: { lock: LockDetails }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const [isSending, setSending] = useState(false);
  const holder = state.view?.open?.holder;
  const hasEnded = !isSending && !isOutdated() && holder?.token !== lock.holder.token;
  useLayoutEffect(() => dialog.current?.showModal(), []);
  useLayoutEffect(() => dialog.current?.querySelector<HTMLElement>('input, button')?.focus(), [hasEnded]);

  const close = (): void => dialog.current?.close();
  const submit = async (event: Event): Promise<void> => {
    event.preventDefault();
    const reason = new FormData(event.currentTarget as HTMLFormElement).get('reason') as string;
    setSending(true);
    const outcome = await release(lock, reason);
    close();
    await showChange();
    showToast(outcome);
  };
  return (
    <dialog ref={dialog} aria-labelledby="force-title" onClose={() => update({ releasing: undefined })}>
      <h2 id="force-title">{hasEnded ? 'Nothing to release' : `Force release ${readableKey(lock.id)}?`}</h2>
      {hasEnded ? (
        <>
          <p>
            {processName(lock.holder.name)} no longer holds {readableKey(lock.id)}.
            {holder && ` ${processName(holder.name)} holds it now.`}
          </p>
          <div class="acts">
            <button class="button" onClick={close}>
              Close
            </button>
          </div>
        </>
      ) : (
        <form method="dialog" onSubmit={(event) => void submit(event)}>
          <Consequences lock={lock} />
          <ReasonField placeholder="Payment provider does not respond" />
          <DialogButtons label="Force release" isSending={isSending} />
        </form>
      )}
    </dialog>
  );
}

function Consequences({ lock: { holder, guards, waiting } }: { lock: LockDetails }): JSX.Element {
  const name = processName(holder.name);
  return (
    <>
      <ol>
        {guards.length > 0 && <li>{`What ${name} still writes to ${guards.join(' or ')} is rejected.`}</li>}
        <li>{describeSuccessor(waiting)}</li>
        <li>
          <span>
            <b>{name}</b> learns at its next renewal that it has lost the lock.
          </span>
        </li>
      </ol>
      {guards.length > 0 ? (
        <p class="soft">Its committed writes stay. Payments and emails that it has sent are not undone.</p>
      ) : (
        <p class="advice look">
          <b>This lock guards no table.</b> The holder could keep writing concurrently with its successor.
          Stop {name} first.
        </p>
      )}
      <p class="soft">If the lock has a new holder by then, nothing happens.</p>
    </>
  );
}

function describeSuccessor(waiting: number): string {
  if (waiting === 0) return 'The lock is free for the next caller.';
  return waiting === 1
    ? 'The waiting caller gets the lock.'
    : `One of ${plural(waiting, 'waiting caller')} gets the lock.`;
}

async function release(lock: LockDetails, reason: string): Promise<string> {
  const result = await forceRelease(lock, reason);
  if (result instanceof Error) return result.message;
  const name = processName(lock.holder.name);
  if (result.released)
    return `${readableKey(lock.id)} is released. ${name} has lost it, and the next caller or recovery gets it.`;
  const now = result.holder ? `${processName(result.holder.name)} holds it now.` : 'It is free.';
  return `Nothing was done: ${name} had already released it. ${now}`;
}

// The dialogs that settle many calls or ticks in one step. Each lists them once, and sends the revision of that list.

import type { ComponentChildren, JSX } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';

import { readableKey } from '../src/core/activity/readable-keys.js';
import { printable } from '../src/core/errors/printable.js';
import { BEFORE_FORGET_ALL } from '../src/idempotency/operator/call-texts.js';
import { changeTicks, forgetAll, selectCalls, selectTicks, showChange, type BulkResult } from './api.js';
import { callName, count, duration, identityOf, plural, timeOf } from './format.js';
import { rememberNames } from './settled-names.js';
import { showToast, update } from './state.js';
import { DialogButtons, ReasonField } from './widgets.js';

export function ForgetAllDialog({ text }: { text: string }): JSX.Element {
  return (
    <BulkDialog
      select={() => selectCalls(text)}
      change={({ calls, revision }, reason) => {
        rememberNames(calls);
        return forgetAll(text, revision, reason);
      }}
      rowsOf={({ calls }) =>
        calls.map((call) => (
          <>
            <span class="pair">
              <span class="key">{callName(call)}</span>
              <span class="soft small">{duration(call.ageMs)}</span>
            </span>
            <span class="soft small">
              {[identityOf(call), ...(call.locks ?? []).map(readableKey)].join(' · ')}
            </span>
            {call.lastError && <span class="soft small">{printable(call.lastError)}</span>}
          </>
        ))
      }
      title={(total) => `Forget ${plural(total, 'stopped call')}?`}
      subject={`Stopped calls that match "${printable(text)}". Calls with steps are left out.`}
      advice={BEFORE_FORGET_ALL}
      button={(total) => (total === 1 ? 'Forget this call' : `Forget these ${count(total)}`)}
      onClose={() => update({ forgetting: undefined })}
    />
  );
}

const TICK_CHANGES = {
  repeat: {
    route: 'repeat',
    title: (ticks: string) => `Repeat ${ticks}?`,
    advice:
      'The job runs once for each tick, oldest first, until a run fails. A tick that needs a confirmation is left.',
    verb: 'Repeat',
  },
  handled: {
    route: 'repeat/handled',
    title: (ticks: string) => `Mark ${ticks} as handled?`,
    advice: 'The job does not run. These ticks count as done, and can no longer be repeated.',
    verb: 'Mark',
  },
} as const;

export function MissedTicksDialog({
  kind,
  name,
  onClose,
}: {
  kind: keyof typeof TICK_CHANGES;
  name: string;
  onClose: () => void;
}): JSX.Element {
  const { route, title, advice, verb } = TICK_CHANGES[kind];
  return (
    <BulkDialog
      select={() => selectTicks(name)}
      change={({ revision }, reason) => changeTicks(route, { name, revision, reason })}
      rowsOf={({ times }) => times.map((time) => timeOf(new Date(time)))}
      title={(total) => title(plural(total, 'tick'))}
      subject={`Missed ticks of ${name}. Failed and interrupted ticks are left out.`}
      advice={advice}
      button={(total) => (total === 1 ? `${verb} this tick` : `${verb} these ${count(total)}`)}
      onClose={onClose}
    />
  );
}

interface BulkProps<List> {
  readonly select: () => Promise<List | Error>;
  readonly change: (shown: List, reason: string) => Promise<BulkResult | Error>;
  readonly rowsOf: (list: List) => readonly ComponentChildren[];
  readonly title: (total: number) => string;
  readonly subject: string;
  readonly advice: string;
  readonly button: (total: number) => string;
  readonly onClose: () => void;
}

function BulkDialog<List extends { readonly revision: string }>(props: BulkProps<List>): JSX.Element {
  const { select, change, rowsOf, title, subject, advice, button, onClose } = props;
  const dialog = useRef<HTMLDialogElement>(null);
  const [list, setList] = useState<List | Error>();
  const [problem, setProblem] = useState('');
  const [isSending, setSending] = useState(false);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  useEffect(() => void select().then(setList), []);

  const shown = list instanceof Error ? undefined : list;
  const rows = shown ? rowsOf(shown) : [];
  const submit = async (event: Event): Promise<void> => {
    event.preventDefault();
    if (!shown) return;
    const reason = new FormData(event.currentTarget as HTMLFormElement).get('reason') as string;
    setSending(true);
    const result = await change(shown, reason);
    if (result instanceof Error || result.outcome === 'partial' || result.outcome === 'moved-on') {
      setList(await select());
      setProblem(result.message);
      return setSending(false);
    }
    dialog.current?.close();
    await showChange();
    showToast(printable(result.message));
  };
  const none = list instanceof Error ? list.message : list ? 'There are none.' : 'Loading…';
  return (
    <dialog ref={dialog} class="bulk" aria-labelledby="bulk-title" onClose={onClose}>
      <h2 id="bulk-title">{rows.length > 0 ? title(rows.length) : none}</h2>
      <form method="dialog" onSubmit={(event) => void submit(event)}>
        <p class="soft">{subject}</p>
        {rows.length > 0 && (
          <>
            <ul tabIndex={0} aria-labelledby="bulk-title">
              {rows.map((row) => (
                <li>{row}</li>
              ))}
            </ul>
            <p class="advice look">{advice}</p>
            <ReasonField />
          </>
        )}
        <p class="problem" role="alert">
          {printable(problem)}
        </p>
        <DialogButtons label={rows.length > 0 ? button(rows.length) : undefined} isSending={isSending} />
      </form>
    </dialog>
  );
}

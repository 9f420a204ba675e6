import type { JSX } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';

import type { CallView } from '../src/idempotency/index.js';
import type { DashboardView } from '../src/dashboard/view.js';
import { printable } from '../src/core/errors/printable.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import { describeAction, factsOf } from '../src/idempotency/operator/call-texts.js';
import { findCalls } from './api.js';
import { callName, classes, duration, lockHash, plural } from './format.js';
import { state, update, type CallQuery } from './state.js';
import { Time } from './widgets.js';

const REFRESH_MS = 2_000;
/** The other facts are names and keys, which are set as code. */
const IN_WORDS = ['Age', 'Steps', 'Expected result', 'Last error', 'Attempts'];

/** The panel of one call. Render it with a `key`, so that each address gets a new one. */
export function CallDetail({ view, address }: { view: DashboardView; address: CallQuery }): JSX.Element {
  const [found, setFound] = useState<readonly CallView[] | Error>();
  const heading = useRef<HTMLHeadingElement>(null);
  useLayoutEffect(() => heading.current?.focus({ preventScroll: true }), []);
  useEffect(() => {
    let timer: number | undefined;
    let isOpen = true;
    const refresh = async (isFirst = false): Promise<void> => {
      const calls = isFirst || !(state.frozen || document.hidden) ? await findCalls(address) : undefined;
      if (!isOpen) return;
      if (calls) setFound(calls);
      // A key without a record makes the server search the journal, so that is not repeated.
      if (calls instanceof Error || calls?.length !== 0)
        timer = window.setTimeout(() => void refresh(), REFRESH_MS);
    };
    void refresh(true);
    return () => {
      isOpen = false;
      clearTimeout(timer);
    };
  }, [state.changes]);

  const calls = found instanceof Error ? [] : (found ?? []);
  const name = useRef(readableKey(address.key));
  if (calls[0]?.key) name.current = callName(calls[0]); // A finished call has only its id.
  const changes = (view.settled ?? []).filter(
    ({ id }) => id === address.key || calls.some((call) => call.id === id),
  );
  return (
    <section id="detail" aria-labelledby="detail-key">
      <header>
        <h2 id="detail-key" tabIndex={-1} ref={heading}>
          {name.current}
        </h2>
        <a class="button quiet" href="#/">
          Close
        </a>
      </header>
      {calls.length === 0 && <p class="status-line">{describeNone(found)}</p>}
      {calls.map((call) => (
        <Call key={call.id} call={call} view={view} />
      ))}
      {changes.length > 0 && <h3>Changes by operators</h3>}
      <ol class="log">
        {changes.map(({ agoMs, change, reason }) => (
          <li>
            <Time agoMs={agoMs} />
            <span>{printable(`${change}: ${reason}`)}</span>
          </li>
        ))}
      </ol>
    </section>
  );
}

function describeNone(found: readonly CallView[] | Error | undefined): string {
  if (!found) return 'Loading…';
  return found instanceof Error ? found.message : 'It has no record. A call with this key would run afresh.';
}

function Call({ call, view }: { call: CallView; view: DashboardView }): JSX.Element {
  const { id, status, advice, actions, commands, unfinished, record, failedRetries = 0 } = call;
  const lock = [view.worst, view.contended, ...view.rows].find((row) => row?.recordId === id);
  const shared = Object.entries(factsOf(call, duration)).map(
    ([name, text]) =>
      [name, text && (IN_WORDS.includes(name) ? printable(text) : <code>{printable(text)}</code>)] as const,
  );
  const facts = Object.entries({
    ...Object.fromEntries(shared),
    Retries: failedRetries > 0 && `${plural(failedRetries, 'has', 'have')} failed in the last minutes`,
    Holds: lock && (
      <a class="link" href={lockHash(lock.id)}>
        {readableKey(lock.id)}
      </a>
    ),
  });
  const isSettled = record?.state === 'done' || record?.state === 'absent';
  return (
    <>
      <p class="status-line">
        {unfinished ? 'Unfinished: ' : 'Its record: '}
        <b>{status}</b>.
      </p>
      <div class={classes({ advice: true, look: !isSettled })}>{advice}</div>
      {view.mayRelease && (
        <div class="acts">
          {actions.map((action) => (
            <button class="button" onClick={() => update({ settling: { call, action } })}>
              {describeAction(action, call).label}…
            </button>
          ))}
        </div>
      )}
      <h3>Facts</h3>
      <dl class="facts">{facts.map(([name, value]) => value && [<dt>{name}</dt>, <dd>{value}</dd>])}</dl>
      {!view.mayRelease && actions.length > 0 && (
        <>
          <h3>Settle it</h3>
          <p class="small soft">
            This page is read-only. Fill in one of these, and run it in the application's environment.
          </p>
          {actions.map((action, i) => (
            <p class="small command">
              {describeAction(action, call).label}:<code class="run">{commands[i]}</code>
            </p>
          ))}
        </>
      )}
    </>
  );
}

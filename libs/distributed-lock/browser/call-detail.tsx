import type { JSX } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';

import type { CallView } from '../src/idempotency/index.js';
import type { DashboardView } from '../src/operations/dashboard/view.js';
import { printable } from '../src/core/errors/printable.js';
import { shortId } from '../src/core/activity/call-activity.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import { causeOf, describeAction, factsOf, isStoppedRecord } from '../src/idempotency/operator/call-texts.js';
import { findCalls } from './api.js';
import { ForgetAll, Row } from './calls.js';
import { callName, classes, duration, lockHash, plural } from './format.js';
import { usePolled } from './polling.js';
import { withKnownName } from './settled-names.js';
import { update, type CallQuery } from './state.js';
import { Time } from './widgets.js';

/** The other facts are names and keys, which are set as code. */
const IN_WORDS = [
  'Key',
  'Began',
  'Latest attempt',
  'Age',
  'Steps',
  'Expected result',
  'Last error',
  'Attempts',
];

/** The panel of one call. Render it with a `key`, so that each address gets a new one. */
export function CallDetail({ view, address }: { view: DashboardView; address: CallQuery }): JSX.Element {
  // A search by a part of the identity finds only open calls, so the panel remembers whom it has shown.
  const shown = useRef(new Map<string, CallView>()).current;
  const found = usePolled('call', async () => {
    const calls = await findCalls(address);
    const [id, other] = shown.keys();
    return id && !other && !(calls instanceof Error) && calls.length === 0 ? findCalls({ key: id }) : calls;
  });
  const heading = useRef<HTMLHeadingElement>(null);
  useLayoutEffect(() => heading.current?.focus({ preventScroll: true }), []);

  const calls = (found instanceof Error ? [] : (found ?? [])).map((call) =>
    withName(call, shown.get(call.id)),
  );
  for (const call of calls) shown.set(call.id, call);
  const name = useRef(readableKey(address.key));
  if (calls[0]?.key) name.current = callName(calls[0]);
  const changes = (view.settled ?? []).filter(({ id: first, others }) =>
    [address.key, ...shown.keys()].some((id) => id === first || others?.includes(shortId(id))),
  );
  const settled = changes.map(withKnownName).find(({ id, key }) => id === address.key && key);
  if (settled && !calls[0]?.key) name.current = callName(settled);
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
      {calls.length === 0 && (
        <p class="status-line">{describeNone(found, shown.size + changes.length > 0)}</p>
      )}
      {calls.length > 1 && (
        <p class="advice look">{calls.length} calls have this key. Check the caller and the tenant.</p>
      )}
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

/** A done record has only its id. Its request is the one that was shown only if no attempt has begun since. */
function withName(call: CallView, earlier: CallView | undefined): CallView {
  if (!earlier?.key || call.record?.state !== 'done') return call;
  const { key, operation, caller, tenant, requestKey } = earlier;
  return { ...call, key, operation, caller, tenant, ...(earlier.begunAt === call.begunAt && { requestKey }) };
}

/** No record knows the calls above and below it. But they have the same request's key. */
function SameRequest({ call, requestKey }: { call: CallView; requestKey: string }): JSX.Element | null {
  const found = usePolled(requestKey, () => findCalls({ key: requestKey }));
  if (!found || found instanceof Error) return null;
  const others = found.filter(({ id }) => id !== call.id);
  return (
    <div id="same-request">
      <h3>Other calls with this request's key</h3>
      <ul>
        {others.map((other) => (
          <Row key={other.id} call={other} />
        ))}
      </ul>
      <p class="small soft">
        {others.length === 0 && 'None is listed. '}A call that is done, such as a payment that a recovery has
        booked, is not listed. It does not run again while its record lasts, but it proves nothing about the
        rest of this call's work.
      </p>
    </div>
  );
}

function describeNone(found: readonly CallView[] | Error | undefined, wasShown: boolean): string {
  if (!found) return 'Loading…';
  if (found instanceof Error) return found.message;
  if (wasShown) return 'It has no record any more. A retry that reaches this call would run it.';
  return (
    'No record was found, which does not prove that the call has not run. ' +
    "The look-up needs the whole key, and the call's route, caller and tenant if it has them. Records also expire."
  );
}

function Call({ call, view }: { call: CallView; view: DashboardView }): JSX.Element {
  const { id, status, advice, actions, commands, unfinished, record, failedRetries = 0 } = call;
  const lock = [view.worst, view.contended, ...view.rows].find((row) => row?.recordId === id);
  const shared = Object.entries(factsOf(call, duration, readableKey)).map(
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
  const requestKey = call.requestKey ?? (/^[A-Z]+ \//.test(call.operation ?? '') ? call.key : '');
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
      {isStoppedRecord(call) && <ForgetAll text={causeOf(call)} label="Forget all with this cause…" />}
      <h3>Facts</h3>
      <dl class="facts">{facts.map(([name, value]) => value && [<dt>{name}</dt>, <dd>{value}</dd>])}</dl>
      {requestKey && actions.includes('resolve') && <SameRequest call={call} requestKey={requestKey} />}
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

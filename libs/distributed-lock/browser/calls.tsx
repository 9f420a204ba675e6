import type { JSX } from 'preact';
import { useState } from 'preact/hooks';

import type { CallView } from '../src/idempotency/index.js';
import type { DashboardView } from '../src/operations/dashboard/view.js';
import { shellCommand } from '../src/core/activity/format.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import { printable } from '../src/core/errors/printable.js';
import { describeScan, isStoppedRecord } from '../src/idempotency/operator/call-texts.js';
import { readCalls, searchCalls } from './api.js';
import {
  callHash,
  callName,
  classes,
  count,
  duration,
  hashOfCall,
  identityOf,
  keyIn,
  plural,
  timeOf,
} from './format.js';
import { tickInLogLine } from './job-search.js';
import { usePolled } from './polling.js';
import { state, update } from './state.js';

/** The calls that need attention, or those that match the search. */
export function Calls({ calls }: { calls: NonNullable<DashboardView['calls']> }): JSX.Element {
  /** The cursors of the pages after the first, up to the shown one. */
  const [cursors, setCursors] = useState<readonly string[]>([]);
  const cursor = cursors.at(-1);
  const tick = tickInLogLine(state.query.find);
  // The key of a `perTick` call ends with the planned time of its tick.
  const find = tick ? `@${tick}` : keyIn(state.query.find);
  const later = usePolled(`${cursor} ${find}`, () => (cursor && !find ? readCalls(cursor) : undefined));
  if (find) return <FoundCalls find={find} />;

  const first = { calls: [...calls.reported, ...calls.unfinished], next: calls.next };
  const page = cursor ? later : first;
  const { calls: rows = [], next = '' } = page instanceof Error ? {} : (page ?? {});
  const isListed = cursor !== undefined || next !== '' || rows.length > 0;
  return (
    <section id="calls" aria-label="Calls">
      <Incomplete why={calls.incomplete} />
      {isListed && (
        <>
          <h2>
            Unfinished calls <span class="soft">{count(callCount(calls))}</span>
          </h2>
          <ul>
            {rows.map((call) => (
              <Row key={call.id} call={call} />
            ))}
          </ul>
          {rows.length === 0 && (
            <p class="under">
              {page instanceof Error ? page.message : page ? 'None on this page.' : 'Loading…'}
            </p>
          )}
        </>
      )}
      {(cursor ?? next) && (
        <nav class="acts" aria-label="Pages of calls">
          <button class="button" disabled={!cursor} onClick={() => setCursors(cursors.slice(0, -1))}>
            Older
          </button>
          <button class="button" disabled={!next} onClick={() => setCursors([...cursors, next])}>
            Newer
          </button>
          <span class="soft">Page {cursors.length + 1}</span>
        </nav>
      )}
      <LastScan at={calls.scannedAt} />
      <Lookup />
    </section>
  );
}

function FoundCalls({ find }: { find: string }): JSX.Element {
  const found = usePolled(find, () => searchCalls(find));
  const none = found instanceof Error ? found.message : found ? NO_MATCH : 'Loading…';
  const rows = found instanceof Error ? [] : (found?.calls ?? []);
  return (
    <section id="calls" aria-label="Calls">
      <h2>Matching calls</h2>
      <Incomplete why={found instanceof Error ? undefined : found?.incomplete} />
      {rows.filter(isStoppedRecord).length > 1 && <ForgetAll text={find} label="Forget all that match…" />}
      <ul>
        {rows.map((call) => (
          <Row key={call.id} call={call} />
        ))}
      </ul>
      {rows.length === 0 && <p class="soft">{none}</p>}
      {rows.length > 0 && <p class="soft small">{rows.length < FULL_SEARCH ? MAY_MISS : MAY_BE_MORE}</p>}
      <LastScan at={found instanceof Error ? undefined : found?.scannedAt} />
      <Lookup />
    </section>
  );
}

function LastScan({ at }: { at: string | undefined }): JSX.Element | null {
  return at ? <p class="soft small">{describeScan(timeOf(new Date(at)))}</p> : null;
}

function Incomplete({ why }: { why: string | undefined }): JSX.Element | null {
  return why ? <p class="advice look incomplete">{printable(why)}</p> : null;
}

/** Offers to forget the stopped calls that have this text. The dialog, or the command, first lists them. */
export function ForgetAll({ text, label }: { text: string; label: string }): JSX.Element {
  const { mayRelease, flags } = state.view ?? {};
  return mayRelease ? (
    <div class="acts forget-all">
      <button class="button" onClick={() => update({ forgetting: text })}>
        {label}
      </button>
    </div>
  ) : (
    <p class="small command">
      {label.replace('…', ':')}
      <code class="run">{shellCommand('forget', text, { ...flags, all: true })}</code>
    </p>
  );
}

export function callCount(calls: NonNullable<DashboardView['calls']>): number {
  return calls.count + calls.reported.length;
}

const MAY_MISS =
  'The search may miss a call that is done, or is running without steps. Look that up by its whole key, with its route, caller and tenant.';
const NO_MATCH = `No call matches. ${MAY_MISS}`;
/** The server returns at most this many calls of each kind. */
const FULL_SEARCH = 20;
const MAY_BE_MORE = 'More calls may match. Enter more of the key.';

export function Row({ call }: { call: CallView }): JSX.Element {
  const { id, status, ageMs, unfinished, locks, failedRetries = 0 } = call;
  const lastError = unfinished?.lastError ?? call.lastError;
  const facts = [
    identityOf(call),
    locks?.length && `lock ${locks.map(readableKey).join(', ')}`,
    unfinished?.step && `step ${printable(unfinished.step)}`,
    failedRetries > 0 && `${plural(failedRetries, 'retry', 'retries')} failed`,
  ];
  return (
    <li class={classes({ on: state.openCall?.key === id })}>
      <a href={hashOfCall(call)}>
        <span class="key">{callName(call)}</span>
        <b>{status}</b>
        <span class="soft small">{facts.filter(Boolean).join(' · ')}</span>
        <span class="soft small tick">{duration(ageMs)}</span>
        {lastError && <span class="soft small error">{printable(lastError)}</span>}
      </a>
    </li>
  );
}

const FIELDS = [
  ['key', 'Key', 'payment:42'],
  ['operation', "Route, for a client's key", 'POST /invoices/:id/pay'],
  ['caller', 'Caller, if it has one', ''],
  ['tenant', 'Tenant, if it has one', ''],
] as const;

function Lookup(): JSX.Element {
  const open = (event: Event): void => {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.currentTarget as HTMLFormElement)) as Record<
      string,
      string
    >;
    location.hash = callHash({ ...fields, key: fields['key']?.trim() ?? '' });
  };
  return (
    <details>
      <summary class="link">Look up a client's key</summary>
      <form onSubmit={open}>
        {FIELDS.map(([name, label, example]) => (
          <label class="small">
            {label}
            <input
              name={name}
              required={name === 'key'}
              placeholder={example}
              autocomplete="off"
              autocapitalize="off"
              spellcheck={false}
            />
          </label>
        ))}
        <button class="button">Show the call</button>
      </form>
      <p class="small soft command">
        A crashed call is not listed if its retry would run it again. To count those too:
        <code class="run">{shellCommand('calls', undefined, { ...state.view?.flags, scan: true })}</code>
      </p>
    </details>
  );
}

import type { JSX, RenderableProps } from 'preact';
import { useState } from 'preact/hooks';

import type { DashboardView } from '../src/operations/dashboard/view.js';
import { printable } from '../src/core/errors/printable.js';
import {
  callHash,
  callName,
  count,
  duration,
  identityOf,
  plural,
  processName,
  roughDuration,
} from './format.js';
import { withKnownName } from './settled-names.js';
import { state } from './state.js';
import { KeyLink, Timeline } from './widgets.js';

const ago = (agoMs: number): string => `${roughDuration(Date.now() - state.observedAtMs + agoMs)} ago`;

/** The sidebar: what the locks prevented, and where callers wait. */
export function Activity({ view }: { view: DashboardView }): JSX.Element {
  const { violations, repeats, waits, taken, takeovers, settled, recordsLostAgoMs } = view;
  const longestMs = Math.max(1, ...waits.sums.map(([, ms]) => ms));
  return (
    <aside id="side" aria-label="What the locks have prevented">
      {recordsLostAgoMs !== undefined && (
        <Section title="Idempotency records lost">
          <p class="small">
            Detected {ago(recordsLostAgoMs)}. The store has evicted keys, was flushed, or restarted without
            persistence. A retry of a call that completed before then runs again.
          </p>
        </Section>
      )}
      {violations && violations.total > 0 && (
        <Section title="Guard violations" total={violations.total}>
          <p class="small">
            Unsafe writes that were not rejected, last 24 hours. The log lists every call site.
          </p>
          <ul class="violations">{violations.sums.map(violationItem)}</ul>
        </Section>
      )}
      {takeovers && (
        <Section title="Calls taken over" total={takeovers.total}>
          <p class="small">These attempts followed one whose outcome was unknown, last 24 hours.</p>
          <ul>
            {takeovers.sums.map(([label, total]) => (
              <li class="pair">
                <span>{printable(label)}</span>
                <span>{count(total)}</span>
              </li>
            ))}
          </ul>
        </Section>
      )}
      {settled && (
        <Section title="Settled by operators">
          <p class="small">Calls that an operator changed, last 24 hours.</p>
          <ul>
            {settled
              .slice(0, 5)
              .map(withKnownName)
              .map((call) => (
                <li>
                  <div class="pair">
                    <a class="key" href={callHash({ key: call.id })}>
                      {callName(call)}
                    </a>
                    <span class="soft small">{ago(call.agoMs)}</span>
                  </div>
                  <p class="small">{identityOf({ ...call, method: call.label })}</p>
                  {!call.key && <p class="small soft">Its key and caller are in the line CALL_SETTLED.</p>}
                  {call.others && <p class="small">and {plural(call.others.length, 'other call')}</p>}
                  <p class="small soft">{printable(`${call.change}: ${call.reason}`)}</p>
                </li>
              ))}
          </ul>
        </Section>
      )}
      <StaleWrites view={view} />
      <Section title="Duplicates prevented" total={repeats.total}>
        <p class="small">
          {repeats.total > 0
            ? 'These calls were retried and got the stored result. Nothing ran twice.'
            : 'No retry got a stored result in the last 24 hours.'}
        </p>
        <ul hidden={repeats.total === 0}>
          {repeats.sums.map(([label, total]) => (
            <li class="pair">
              <span>{label}</span>
              <span>{count(total)}</span>
            </li>
          ))}
        </ul>
      </Section>
      {waits.sums.length > 0 && (
        <Section title="Hottest keys">
          <p class="small">Time that callers spent waiting, last 15 minutes.</p>
          <ul>
            {waits.sums.slice(0, 5).map(([key, ms]) => (
              <li key={key}>
                <div class="pair">
                  <KeyLink id={key} />
                  <span>{duration(ms)}</span>
                </div>
                <div class="heat" style={{ width: `${(ms / longestMs) * 100}%` }} />
              </li>
            ))}
          </ul>
        </Section>
      )}
      {taken.length > 0 && (
        <Section title="Force-released">
          <p class="small">Locks that an operator released, last 24 hours.</p>
          <ul>
            {taken.slice(0, 5).map(({ key, token, holder, reason, agoMs }) => (
              <li key={`${token} ${key}`}>
                <div class="pair">
                  <KeyLink id={key} />
                  <span class="soft small">{ago(agoMs)}</span>
                </div>
                <p class="small soft">{`${processName(holder)}: ${printable(reason)}`}</p>
              </li>
            ))}
          </ul>
        </Section>
      )}
    </aside>
  );
}

function Section({
  title,
  total,
  children,
}: RenderableProps<{ title: string; total?: number }>): JSX.Element {
  return (
    <section>
      <h2>
        {title}
        {total !== undefined && <span>{count(total)}</span>}
      </h2>
      {children}
    </section>
  );
}

function violationItem([json, total]: readonly [string, number]): JSX.Element {
  const [entity, path, problem, site, fix] = JSON.parse(json) as string[];
  return (
    <li key={json}>
      <div class="pair">
        <b>{`${entity}: ${path}`}</b>
        <span>{count(total)}</span>
      </div>
      <p class="small">It {problem}.</p>
      <p class="small soft">{site}</p>
      <p class="small">
        <b>Fix:</b> {fix}
      </p>
    </li>
  );
}

function StaleWrites({ view: { lateWrites, refused, unguarded } }: { view: DashboardView }): JSX.Element {
  const [limit, setLimit] = useState(3);
  return (
    <Section title="Stale writes rejected" total={refused.total}>
      <p class="small">
        {refused.total > 0
          ? 'These writes were rejected, last 24 hours.'
          : 'No stale writes in the last 24 hours.'}
      </p>
      {lateWrites.length > 0 && (
        <ul>
          {lateWrites.slice(0, limit).map((write) => (
            <li>
              <div class="pair over">
                <KeyLink id={write.key} />
                <span class="soft small">
                  {write.lateMs !== null && write.lateMs >= 1_000 && `${roughDuration(write.lateMs)} late, `}
                  {ago(write.agoMs)}
                </span>
              </div>
              <Timeline write={write} />
            </li>
          ))}
        </ul>
      )}
      {lateWrites.length > limit && (
        <button class="link small" onClick={() => setLimit(Infinity)}>
          Show all {lateWrites.length}
        </button>
      )}
      <div class="pair small soft last">
        <span>Writes allowed without a lock</span>
        <span>{count(unguarded.total)}</span>
      </div>
      {unguarded.total > 0 && (
        <p class="small soft">
          {unguarded.sums.map(([entity, total]) => `${entity}: ${count(total)}`).join(', ')}. The application
          allows them, as with unfenced() or the option unfencedWrites.
        </p>
      )}
    </Section>
  );
}

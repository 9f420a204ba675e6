import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';

import type { LockRow, ShownStaleWrite } from '../src/operations/dashboard/view.js';
import { readableKey } from '../src/core/activity/readable-keys.js';
import { classes, clockTime, lockHash, processName } from './format.js';
import { remainingMs, state } from './state.js';

const JITTER_MS = 1_500;

export function KeyLink({ id }: { id: string }): JSX.Element {
  const text = readableKey(id);
  const prefixEnd = text.indexOf(':') + 1;
  return (
    <a class="key" href={lockHash(id)} title={text}>
      <i>{text.slice(0, prefixEnd)}</i>
      {text.slice(prefixEnd)}
    </a>
  );
}

/** Views carry ages, not timestamps. Small differences are ignored, so that the seconds do not flicker. */
export function Time({ agoMs, zone }: { agoMs: number; zone?: 'short' }): JSX.Element {
  const atMs = state.observedAtMs - agoMs;
  const shownMs = useRef(atMs);
  if (Math.abs(atMs - shownMs.current) > JITTER_MS) shownMs.current = atMs;
  const at = new Date(shownMs.current);
  const iso = at.toISOString();
  return (
    <time dateTime={iso} title={`${iso.slice(0, 19).replace('T', ' ')} UTC`}>
      {clockTime(at, zone)}
    </time>
  );
}

export function LeaseBar({ lock }: { lock: LockRow }): JSX.Element {
  const share = Math.min(1, remainingMs(lock) / lock.ttlMs);
  const previous = useRef(1);
  const up = share > previous.current;
  previous.current = share;
  return (
    <span class="lease" aria-hidden="true">
      <i class={classes({ up })} style={{ transform: `scaleX(${share.toFixed(3)})` }} />
    </span>
  );
}

const LOSSES: Partial<Record<string, string>> = {
  expired: 'its lease had expired',
  'max-hold': 'it had exceeded maxHoldMs',
};

const ACTIONS = new Map([
  ['fenced transactions', 'run a transaction'],
  ['steps', 'run a step'],
]);

export function describeStaleWrite(write: ShownStaleWrite): string {
  const { late, entity, successor, reason, wasReleased, loss = '' } = write;
  const action = ACTIONS.get(entity) ?? `save ${entity}`;
  const tried = `${late === null ? 'A caller with an old token' : processName(late)} tried to ${action}`;
  if (reason === 'old-read') return `${tried} after an old read of its row`;
  const next = successor && (successor.name ? processName(successor.name) : 'another owner');
  if (wasReleased)
    return `${tried} after an operator had released its lock${next ? `, and ${next} had acquired it` : ''}`;
  if (next) return `${tried} after ${next} had taken over`;
  return `${tried} ${loss ? `after ${LOSSES[loss] ?? 'it had lost its lock'}` : 'without a valid lock'}`;
}

/** The old holder, its successor, and the rejected write. Only the old holder's bar is to scale. */
export function Timeline({ write }: { write: ShownStaleWrite }): JSX.Element {
  const { successor, wasReleased, lateMs, heldMs } = write;
  // Only a takeover by a known process is drawn.
  if (!successor?.name || wasReleased) return <p class="small">{describeStaleWrite(write)}.</p>;
  const [takeover, rejection] = [42, 88]; // percent of the width
  const held = (rejection - takeover) * (lateMs && lateMs > 0 ? ((heldMs ?? 0) - lateMs) / lateMs : 1);
  const span = (from: number, to: number): Record<string, string> => ({
    left: `${from}%`,
    right: `${100 - to}%`,
  });
  return (
    <div class="relay" role="img" aria-label={`${describeStaleWrite(write)}. Rejected.`}>
      <span>{write.late ? processName(write.late) : 'unknown'}</span>
      <span class="lane">
        <i class="held past" style={span(Math.max(0, takeover - held), takeover)} />
        <i class="gone" style={span(takeover, rejection)} />
        <i class="x" style={{ left: `${rejection}%` }} />
      </span>
      <span>{processName(successor.name)}</span>
      <span class="lane">
        <i class="held now" style={span(takeover, 100)} />
      </span>
    </div>
  );
}

/** The field `reason` of a dialog. It must not be blank. */
export function ReasonField(more: { placeholder?: string; autofocus?: boolean }): JSX.Element {
  return (
    <label>
      Reason, kept in the log
      <input name="reason" required pattern=".*\S.*" maxLength={200} autocomplete="off" {...more} />
    </label>
  );
}

/** Without a label, there is nothing to confirm. */
export function DialogButtons({
  label,
  isSending,
}: {
  label: string | undefined;
  isSending: boolean;
}): JSX.Element {
  return (
    <div class="acts">
      <button
        type="button"
        class="button"
        onClick={({ currentTarget }) => currentTarget.closest('dialog')?.close()}
      >
        Cancel
      </button>
      {label && (
        <button class="button stop" disabled={isSending}>
          {label}
        </button>
      )}
    </div>
  );
}

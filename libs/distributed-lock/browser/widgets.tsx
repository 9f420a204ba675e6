import type { JSX } from 'preact';
import { useRef } from 'preact/hooks';

import type { LockRow, ShownStaleWrite } from '../src/dashboard/view.js';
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

/** The time from the takeover to the stale write. 0 if unknown. */
export function latenessMs({ heldMs, takenOverAfterMs }: ShownStaleWrite): number {
  if (heldMs === null || takenOverAfterMs === null || takenOverAfterMs <= 0) return 0;
  return Math.max(0, heldMs - takenOverAfterMs);
}

export function describeStaleWrite({ late, entity, successor, reason }: ShownStaleWrite): string {
  if (reason === 'old-read')
    return `${processName(late)} tried to save ${entity} after an old read of its row`;
  const after = successor ? `${processName(successor.name)} had taken over` : 'its lease had expired';
  return `${processName(late)} tried to save ${entity} after ${after}`;
}

/** The old holder, its successor, and the rejected write. Only the old holder's bar is to scale. */
export function Timeline({ write }: { write: ShownStaleWrite }): JSX.Element {
  // After an old read, no lease has ended, so there is nothing to draw.
  if (write.reason === 'old-read') return <p class="small">{describeStaleWrite(write)}.</p>;
  const [takeover, rejection] = [42, 88]; // percent of the width
  const lateMs = latenessMs(write);
  const held = (rejection - takeover) * (lateMs ? (write.takenOverAfterMs ?? 0) / lateMs : 1);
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
      {write.successor && (
        <>
          <span>{processName(write.successor.name)}</span>
          <span class="lane">
            <i class="held now" style={span(takeover, 100)} />
          </span>
        </>
      )}
    </div>
  );
}

// Decides which ticks may run again, and marks the rejections that an operator may overrule with `confirmed: true`. The
// dashboard then asks.

import { LockConfigInvalidError } from '../errors/errors.js';
import type { DetailedState } from './tick-state.js';
import type { Tick } from './tick.js';

const confirmable = new WeakSet<object>();

export function needsConfirmation<E extends Error>(error: E): E {
  confirmable.add(error);
  return error;
}

export function isConfirmable(error: unknown): error is Error {
  return confirmable.has(error as object);
}

/** @throws {LockConfigInvalidError} the tick has neither failed nor been missed */
export function requireRepeatable({ name, plannedAt, isConfirmed }: Tick, state: DetailedState): void {
  if (state === 'failed' || state === 'missed' || state === 'paused' || (state === 'unknown' && isConfirmed))
    return;
  const reason = {
    running: 'is still running, or waiting to run',
    done: 'has succeeded',
    handled: 'was marked as handled',
    ended: 'has ended without a recorded result',
    unknown: 'is not recorded, or its markers have expired',
  }[state];
  throw new LockConfigInvalidError(
    `The tick of "${name}" planned for ${plannedAt.toISOString()} ${reason}. Only a failed or missed tick can be repeated or marked as handled, so nothing ran.`,
  );
}

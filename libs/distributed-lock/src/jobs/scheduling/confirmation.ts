// Decides which ticks may run again, and which of them need an operator's confirmation.

import { LockConfigInvalidError, needsConfirmation } from '../../core/index.js';
import type { Tick } from './tick.js';
import type { DetailedState } from './tick-state.js';

const unrepeatable = new WeakSet<object>();

/** True if the request was valid, but the state of its tick forbids it. */
export function isUnrepeatable(error: unknown): error is Error {
  return unrepeatable.has(error as object);
}

const DESCRIPTIONS = {
  running: 'is still running, or waiting to run',
  done: 'has succeeded',
  handled: 'was marked as handled',
  ended: 'has ended without a recorded result',
  unknown: 'is not recorded, or its markers have expired',
} as const;

const RISKS = {
  done: 'Its completed perTick calls are replayed',
  handled: 'Work that was done by hand would be done twice',
  ended: 'It may have been skipped, or may have run',
  unknown:
    'After a first deploy, a new schedule or a loss of data, even completed perTick calls would run twice',
} as const;

/** @throws {LockConfigInvalidError} the tick may not run again, or only with a confirmation */
export function requireRepeatable(
  { name, plannedAt, isConfirmed, isRunNow }: Tick,
  state: DetailedState,
): void {
  if (state === 'failed' || state === 'missed' || state === 'paused') return;
  const fact = `The tick of "${name}" planned for ${plannedAt.toISOString()} ${DESCRIPTIONS[state]}.`;
  if (!isRunNow) {
    if (state === 'unknown' && isConfirmed) return;
    const error = new LockConfigInvalidError(
      `${fact} Only a failed or missed tick can be repeated or marked as handled, so nothing ran.`,
    );
    unrepeatable.add(error);
    throw error;
  }
  if (state === 'running') throw new LockConfigInvalidError(`${fact} No second run was started.`);
  if (isConfirmed) return;
  throw needsConfirmation(
    new LockConfigInvalidError(
      `${fact} ${RISKS[state]}, and everything outside perTick calls runs again. Nothing ran. To accept the risk, pass { confirmed: true }.`,
    ),
  );
}

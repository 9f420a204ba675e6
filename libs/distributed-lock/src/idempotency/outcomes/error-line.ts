// Describes why an attempt has failed, for the log and for the last error of an unfinished call. An operator needs the
// application's error there, and not the advice that this library gives to the caller.

import { hasCode, isLockError } from '../../core/index.js';

const MAX_LENGTH = 500;
const MAX_CAUSES = 3;

/** Undefined if the attempt has only found that its call must wait. */
export function applicationError(error: unknown): unknown {
  const isOurs = hasCode(error, 'IDEMPOTENCY_UNFINISHED', 'IDEMPOTENCY_OUTCOME_UNKNOWN');
  return isOurs ? applicationError((error as Error).cause) : error;
}

/** `ECONNRESET: socket hang up`, with its causes, and without a final period. It accepts any value, and never throws. */
export function errorLine(error: unknown): string {
  try {
    const shown = applicationError(error) ?? error;
    const text = withCauses(shown);
    const why =
      hasCode(shown, 'IDEMPOTENCY_UNFINISHED') &&
      / is unfinished: (.*?)\. Do not do its work/.exec(text)?.[1];
    // The cut may split a surrogate pair.
    return (why || text).slice(0, MAX_LENGTH).replace(/[.\ud800-\udbff]$/, '');
  } catch {
    return 'a value that has no text';
  }
}

/** `fetch()` has its reason in `cause`, and a failed connection has it in `errors`. Our own errors are not followed. */
function withCauses(error: unknown): string {
  let text = textOf(error);
  if (isLockError(error)) return text;
  for (let depth = 0, outer = error; depth < MAX_CAUSES; depth += 1) {
    const { cause, errors } = fieldsOf(outer);
    outer = cause ?? (Array.isArray(errors) ? errors[0] : undefined);
    const { message } = fieldsOf(outer);
    if (
      typeof message !== 'string' ||
      isLockError(outer) ||
      (message && text.includes(message.replace(/\.$/, '')))
    )
      break;
    text = `${text.replace(/\.$/, '')}, caused by ${textOf(outer)}`;
  }
  return text;
}

/** It reads no other fields, because they may hold a request with its secrets. */
function textOf(error: unknown): string {
  const { name, message, code, status } = fieldsOf(error);
  const parts = [typeof code === 'string' ? code : message !== undefined && name, message].filter(Boolean);
  return parts.join(': ') || (typeof status === 'number' ? `status ${status}` : String(error));
}

function fieldsOf(value: unknown): Readonly<Record<string, unknown>> {
  return Object(value) as Record<string, unknown>;
}

/**
 * An attempt that has only found that its call needs an operator leaves the earlier error in place, unless that was about a
 * lock or a store that this attempt has got past.
 */
export function lastErrorAfter(error: unknown, earlier: string | undefined): string | undefined {
  if (!hasCode(error, 'IDEMPOTENCY_OUTCOME_UNKNOWN') || applicationError(error) !== undefined)
    return errorLine(error);
  return /^(?:LOCK_TIMEOUT|STORE_UNAVAILABLE):/.test(earlier ?? '') ? undefined : earlier;
}

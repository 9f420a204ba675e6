// Describes why an attempt has failed, for the log and for the last error of an unfinished call. An operator needs the
// application's error there, and not the advice that this library gives to the caller.

import { hasCode, isLockError } from '../../core/index.js';
import { whyUnfinished } from './idempotency-errors.js';

const MAX_LENGTH = 500;
const MAX_CAUSES = 3;
/** A summary of several errors names this many kinds. With their length, it stays below {@link MAX_LENGTH}. */
const MAX_KINDS = 4;
const MAX_KINDS_LENGTH = 340;
const MAX_TITLE_LENGTH = 60;

/** Undefined if the attempt has only found that its call must wait. */
export function applicationError(error: unknown): unknown {
  const isOurs = hasCode(error, 'IDEMPOTENCY_UNFINISHED', 'IDEMPOTENCY_OUTCOME_UNKNOWN');
  return isOurs ? applicationError((error as Error).cause) : error;
}

/**
 * `ECONNRESET: socket hang up`, with its causes, and without a final period. An `AggregateError` gives
 * `21 errors: 20 × Bad Gateway, 1 × card declined`. It accepts any value, and never throws.
 */
export function errorLine(error: unknown): string {
  return lineOf(error, (shown) => summaryOf(shown) ?? withCauses(shown));
}

function lineOf(error: unknown, describe: (shown: unknown) => string): string {
  try {
    const shown = applicationError(error) ?? error;
    return cut(whyUnfinished(shown) ?? describe(shown), MAX_LENGTH);
  } catch {
    return 'a value that has no text';
  }
}

/** The cut may split a surrogate pair. */
function cut(text: string, length: number): string {
  return text.slice(0, length).replace(/[.\ud800-\udbff]$/, '');
}

/** Counts the errors of an `AggregateError`, or of one that is the cause of `error`. Undefined if there is none. */
function summaryOf(error: unknown): string | undefined {
  const { cause, message } = fieldsOf(error);
  const isWrapped = !isLockError(error) && isAggregate(cause) && cause.errors.length > 1;
  if (!isAggregate(error) && !isWrapped) return undefined;
  const lines = membersOf(isAggregate(error) ? error : cause, new Set()).map((member) =>
    lineOf(member, withCauses).replace(/^Error: /, ''),
  );
  const kinds = kindsOf(lines).slice(0, MAX_KINDS);
  const others = kinds.reduce((count, kind) => count - kind.length, lines.length);
  const parts = kinds.map((kind) => {
    const example = cut(kind[0] ?? '', MAX_KINDS_LENGTH / kinds.length);
    return `${kind.length} × ${new Set(kind).size > 1 ? 'e.g. ' : ''}${example}`;
  });
  if (others > 0) parts.push(`and ${others} more`);
  const title = message ? `${cut(textOf(error), MAX_TITLE_LENGTH)}, caused by ` : '';
  return (
    title + (lines.length === 1 ? `1 error: ${lines[0]}` : `${lines.length} errors: ${parts.join(', ')}`)
  );
}

/** The name also finds an error from another realm. */
function isAggregate(error: unknown): error is { readonly errors: readonly unknown[] } {
  const { name, errors } = fieldsOf(error);
  return (
    (error instanceof AggregateError || name === 'AggregateError') &&
    Array.isArray(errors) &&
    errors.length > 0
  );
}

/** Flattens nested aggregates. One with a `code` is a single failed connection, with an error for each address. */
function membersOf(error: unknown, seen: Set<unknown>): unknown[] {
  if (!isAggregate(error) || seen.has(error) || (seen.size > 0 && fieldsOf(error)['code'])) return [error];
  seen.add(error);
  return error.errors.flatMap((member) => membersOf(member, seen));
}

/** Groups equal lines, the most frequent first. If that gives too many groups, it ignores words with digits, such as ids. */
function kindsOf(lines: readonly string[]): string[][] {
  const ignoresIds = new Set(lines).size > MAX_KINDS;
  const kinds = Map.groupBy(lines, (line) => {
    const text = ignoresIds ? line.replace(/\S+/g, (word) => (/\d/.test(word) ? '' : word)) : line;
    return text.slice(0, MAX_KINDS_LENGTH);
  });
  return [...kinds.values()].sort((a, b) => b.length - a.length);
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

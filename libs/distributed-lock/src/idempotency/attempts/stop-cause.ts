// Describes why a live attempt has stopped its call. ../operator/stopped-calls.ts stores and logs that for the operator.

import { Lease } from '../../core/index.js';
import type { ClaimedAttempt } from '../claims/claimed-attempt.js';
import type { RequestTarget } from '../claims/unanswered-requests.js';
import { errorLine } from '../outcomes/error-line.js';
import type { CallOrigin } from '../records/call-origin.js';
import { MAX_SHOWN_LOCKS, type StopCause } from '../records/stop-marks.js';

/** Captures the scheme and the host of a URL, without its credentials. */
const URL_PARTS = /(https?:\/\/)(?:[^\s/]*@)?([^\s/?#]*)\S*/g;

const MAX_SHOWN_HOSTS = 10;

/** It is no proof of what the work has not done. */
export function stopCauseOf(
  { requests, context, fence }: ClaimedAttempt,
  error: unknown,
  origin: CallOrigin | undefined,
): StopCause {
  const locks: string[] = [];
  for (let frame = context; frame; frame = frame.outer)
    if (frame.part instanceof Lease) locks.unshift(...frame.part.each.map(({ key }) => key));
  const unanswered = requests?.all ?? [];
  return {
    lastError: describeRequests(unanswered) + withoutPaths(errorLine(error), unanswered),
    locks: locks.length > 0 ? [...new Set(locks)].slice(0, MAX_SHOWN_LOCKS) : undefined,
    fence,
    origin: origin?.saved,
  };
}

/** The text for several hosts does not contain that for one, so that a bulk action for one host leaves the call alone. */
function describeRequests(unanswered: readonly RequestTarget[]): string {
  const targets = [...new Set(unanswered.map(({ method, origin }) => `${method} ${origin}`))];
  if (targets.length === 0) return '';
  if (targets.length === 1) return `${targets[0]} got no answer. `;
  return `${targets.slice(0, MAX_SHOWN_HOSTS).join(' and ')} are unanswered. `;
}

/** Several HTTP clients put the URL into their errors, and its path or query can hold a secret. */
function withoutPaths(line: string, unanswered: readonly RequestTarget[]): string {
  const paths = unanswered.map(({ path }) => path).filter((path) => path.length > 1);
  return line
    .replace(URL_PARTS, '$1$2')
    .replace(/\S+/g, (word) => (paths.some((path) => word.includes(path)) ? '…' : word));
}

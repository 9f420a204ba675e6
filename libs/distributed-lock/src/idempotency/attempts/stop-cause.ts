// Describes why a live attempt has stopped its call. ../operator/stopped-calls.ts stores and logs that for the operator.

import { Lease } from '../../core/index.js';
import type { ClaimedAttempt } from '../claims/claimed-attempt.js';
import type { RequestTarget } from '../claims/unanswered-requests.js';
import { errorLine } from '../outcomes/error-line.js';
import { MAX_SHOWN_LOCKS, type StopCause } from '../records/stop-marks.js';

/** Captures the scheme and the host of a URL, without its credentials. */
const URL_PARTS = /(https?:\/\/)(?:[^\s/]*@)?([^\s/?#]*)\S*/g;

/** It is no proof of what the work has not done. */
export function stopCauseOf({ unanswered, context, fence }: ClaimedAttempt, error: unknown): StopCause {
  const locks: string[] = [];
  for (let frame = context; frame; frame = frame.outer)
    if (frame.part instanceof Lease) locks.unshift(...frame.part.each.map(({ key }) => key));
  const request = unanswered ? `${unanswered.method} ${unanswered.origin} got no answer. ` : '';
  return {
    lastError: request + withoutPaths(errorLine(error), unanswered),
    locks: locks.length > 0 ? [...new Set(locks)].slice(0, MAX_SHOWN_LOCKS) : undefined,
    fence,
  };
}

/** Several HTTP clients put the URL into their errors, and its path or query can hold a secret. */
function withoutPaths(line: string, unanswered: RequestTarget | undefined): string {
  const withoutUrls = line.replace(URL_PARTS, '$1$2');
  if (!unanswered || unanswered.path.length < 2) return withoutUrls;
  return withoutUrls.replace(/\S+/g, (word) => (word.includes(unanswered.path) ? '…' : word));
}

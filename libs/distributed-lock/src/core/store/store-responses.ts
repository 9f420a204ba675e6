// Validates a lock store's responses, so that a faulty store cannot grant a lock by accident. Acquisition and renewal
// call it.

import type { Busy, Grant, RenewalAnswer } from './store.js';

/**
 * Accepts only an exact response. A driver may return `'0'`, `0n`, `null` or a Buffer, and none is a grant.
 *
 * @throws {TypeError} the response is invalid, so the outcome is unknown
 */
export function requireAcquireResponse(response: Grant | Busy): Grant | Busy {
  const raw = response as
    Partial<Grant & Pick<Busy, 'permits'> & { retryAfterMs: unknown }> | null | undefined;
  switch (raw?.kind as string | undefined) {
    case 'granted':
      if (Number.isSafeInteger(raw?.token)) return response;
      throw new TypeError('The store granted the lock with a token that is no safe integer.');
    case 'busy':
      return { kind: 'busy', retryAfterMs: durationOrNull(raw?.retryAfterMs), permits: raw?.permits };
    default:
      throw new TypeError('The store responded to the acquire with neither "granted" nor "busy".');
  }
}

/** As {@link requireAcquireResponse}, for `count` renewals. */
export function requireRenewalResponses(
  responses: readonly RenewalAnswer[],
  count: number,
): readonly RenewalAnswer[] {
  if (!Array.isArray(responses) || responses.length !== count) {
    throw new TypeError(`The store did not respond to each of ${count} renewals.`);
  }
  return responses.map((response) => (response === 'renewed' ? 'renewed' : 'lost'));
}

/** A store has decided only some renewals of a batch. The others have failed, and their response is undefined. */
export class PartialRenewalError extends Error {
  constructor(
    message: string,
    readonly responses: readonly (RenewalAnswer | undefined)[],
  ) {
    super(message);
  }
}

function durationOrNull(value: unknown): number | null {
  return typeof value === 'number' && value >= 0 ? value : null;
}

// Marks an error that the data of a call has caused, and not the application's code. A client gets it as 400.

import type { LockError } from '../../core/index.js';
import { exceedsLimit } from '../serialization/serialization-errors.js';

/** @param problem is shown to the client, so it must name no key or method */
export function blameData(error: LockError, problem: string): LockError {
  return Object.defineProperties(error, {
    dataProblem: { value: problem },
    // A caller that has had effects changes the outcome, and clients read 4xx as "nothing was done".
    statusCode: { get: () => (error.outcome === 'not-started' ? 400 : 500) },
  });
}

/** Blames the data if the cause of `error` is its length or its depth. */
export function blameOversizedData(error: LockError): LockError {
  const { cause } = error;
  return exceedsLimit(cause) ? blameData(error, cause.message.replace(/^it/, 'It')) : error;
}

export function dataProblemOf(error: LockError): string | undefined {
  return (error as { readonly dataProblem?: string }).dataProblem;
}

// Lists the other fingerprints under which the same call may have been stored, for call-identity.ts.

import { withRespelledIds } from '../../idempotency/index.js';
import type { HttpRequest } from './http-request.js';
import type { IdempotentMethod } from './idempotent-method.js';

/** What a fingerprint is computed from. */
export interface CallData {
  readonly args: readonly unknown[];
  readonly request: HttpRequest | undefined;
}

/** The fingerprints of the call with the ids of its key in other spellings. */
export function* equivalentFingerprints(
  method: IdempotentMethod,
  { args, request }: CallData,
  fingerprintFor: (data: CallData) => string | undefined,
): Iterable<string | undefined> {
  const key = method.keyOf?.(args);
  if (key === undefined) return;
  if (!request || method.options.fingerprint) {
    for (const respelled of withRespelledIds(args, key))
      yield ifComparable(() => fingerprintFor({ args: respelled, request }));
    return;
  }
  const { params, query, body } = request;
  for (const sent of withRespelledIds({ params, query, body }, key)) {
    const respelled = Object.create(request, Object.getOwnPropertyDescriptors(sent)) as HttpRequest;
    yield ifComparable(() => fingerprintFor({ args, request: respelled }));
  }
}

export function ifComparable<T>(compute: () => T): T | undefined {
  try {
    return compute();
  } catch {
    return undefined; // a call in this form cannot be matched with any record
  }
}

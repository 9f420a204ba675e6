// Lists the other fingerprints under which the same call may have been stored, for call-identity.ts.

import { withRespelledIds, type FingerprintRules } from '../../idempotency/index.js';
import type { HttpRequest } from './http-request.js';
import type { IdempotentMethod } from './idempotent-method.js';

/** What a fingerprint is computed from. */
export interface CallData {
  readonly args: readonly unknown[];
  readonly request: HttpRequest | undefined;
  readonly digest?: FingerprintRules['digest'];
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
    for (const { data, digest } of withRespelledIds(args, key, method.options))
      yield ifComparable(() => fingerprintFor({ args: data, request, digest }));
    return;
  }
  const { params, query, body } = request;
  for (const { data, digest } of withRespelledIds({ params, query, body }, key, method.options)) {
    const respelled = Object.create(request, Object.getOwnPropertyDescriptors(data)) as HttpRequest;
    yield ifComparable(() => fingerprintFor({ args, request: respelled, digest }));
  }
}

export function ifComparable<T>(compute: () => T): T | undefined {
  try {
    return compute();
  } catch {
    return undefined; // a call in this form cannot be matched with any record
  }
}

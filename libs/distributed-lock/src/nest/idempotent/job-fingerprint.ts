// The default fingerprint of a method that has a business key, and gets a job of BullMQ or Bull.
// `IdempotentMethodCall` applies it.

import { isQueueJob } from '../framework/queue-libraries.js';
import type { IdempotentMethod } from '../requests/idempotent-method.js';

const comparingJobs = new WeakMap<IdempotentMethod, IdempotentMethod>();

/**
 * Returns the method with a `fingerprint` that compares a job by its name and data, if this call needs one. Without a
 * business key the fingerprint would be the key, and two equal jobs would silently count as one.
 */
export function withJobFingerprint(method: IdempotentMethod, args: readonly unknown[]): IdempotentMethod {
  const { keyOf, options } = method;
  const job = keyOf && options.fingerprint === undefined ? args.find(isQueueJob) : undefined;
  if (!job || Object.values(options.classes ?? {}).some(({ type }) => job instanceof type)) return method;
  const derived = comparingJobs.get(method) ?? {
    ...method,
    options: { ...options, fingerprint: (...given: unknown[]) => comparedArguments(method, given) },
  };
  comparingJobs.set(method, derived);
  return derived;
}

/** Leaves out what differs between deliveries: the job's other fields, and the token and signal of the worker. */
function comparedArguments({ filledParameters }: IdempotentMethod, args: readonly unknown[]): unknown[] {
  const token = args.find(isQueueJob)?.token;
  const compared = args.map((one, index) => {
    if (isQueueJob(one)) return { name: one.name, data: one.data };
    return one === token || one instanceof AbortSignal || filledParameters.includes(index) ? undefined : one;
  });
  return compared.slice(0, compared.findLastIndex((one) => one !== undefined) + 1);
}

// Prints a list of calls, for `calls` and `forget --all`.

import { describeDuration, readableKey } from '../../core/index.js';
import type { CallView } from '../../idempotency/index.js';
import { table } from './output.js';

const MAX_ERROR_LENGTH = 80;

/** A column that no call needs is left out. */
export function callTable(calls: readonly CallView[]): string {
  const columns: Readonly<Record<string, (call: CallView) => string | null | undefined>> = {
    AGE: ({ ageMs }) => describeDuration(ageMs),
    KEY: ({ key }) => readableKey(key),
    ...(calls.some(({ requestKey }) => requestKey) && { "REQUEST'S KEY": ({ requestKey }) => requestKey }),
    ...(calls.some(({ caller }) => caller) && { CALLER: ({ caller }) => caller }),
    ...(calls.some(({ tenant }) => tenant) && { TENANT: ({ tenant }) => tenant }),
    METHOD: ({ method }) => method,
    ...(calls.some(({ locks }) => locks?.length) && {
      LOCKS: ({ locks }) => locks?.map(readableKey).join(', '),
    }),
    STEP: ({ unfinished }) => unfinished?.step,
    STATE: ({ status }) => status,
    ...(needsIds(calls) && { ID: ({ id }) => id }),
    'LAST ERROR': ({ unfinished, lastError }) => shortened(unfinished?.lastError ?? lastError ?? ''),
  };
  const rows = calls.map((call) => Object.values(columns).map((textOf) => textOf(call) || '-'));
  return table([Object.keys(columns), ...rows]);
}

/** True if a key alone does not find each of these calls. */
export function needsIds(calls: readonly CallView[]): boolean {
  return calls.some(
    ({ key, operation, caller, tenant }) =>
      key === '' || [operation, caller, tenant].some((part) => part !== undefined),
  );
}

function shortened(text: string): string {
  return text.length > MAX_ERROR_LENGTH ? `${text.slice(0, MAX_ERROR_LENGTH - 1)}…` : text;
}

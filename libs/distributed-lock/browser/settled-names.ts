// Names the calls that were settled in this tab. No store keeps a client's key or caller once its call is settled, but the
// operator needs them to repeat the request. A reload forgets them.

import type { CallView } from '../src/idempotency/index.js';

type Name = Pick<CallView, 'key' | 'caller' | 'tenant' | 'requestKey'>;

const names = new Map<string, Name>();

export function rememberNames(calls: readonly CallView[]): void {
  for (const { id, key, caller, tenant, requestKey } of calls)
    if (key) names.set(id, { key, caller, tenant, requestKey });
}

export function withKnownName<Change extends Pick<CallView, 'id' | 'key'>>(change: Change): Change & Name {
  return { ...change, ...names.get(change.id) };
}

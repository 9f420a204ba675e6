import {
  IdempotencyService,
  isLockError,
  systemClock,
  type Attempt,
  type Clock,
  type IdempotencyStore,
} from 'nestjs-distributed-lock';
import type { RecordClaim } from 'nestjs-distributed-lock/store';

import { idempotencyStoreAt } from '../../support/store-places.js';

/** Where a call stops, and waits to be killed or resumed. */
export const STEPS = [
  'before the claim',
  'before the response to the claim',
  'before the effect',
  'after the effect',
  'before the completion',
  'before the response to the completion',
] as const;
export type Step = (typeof STEPS)[number];

/** The instructions for one calling process, as JSON in its first argument. */
export interface CallerOrder {
  /** `redis://…`, `postgres://…`, `mysql://…`, or a path to a SQLite file. */
  readonly place: string;
  readonly leaseMs: number;
  readonly calls: readonly CallOrder[];
}

export interface CallOrder {
  readonly key: string;
  readonly stopAt: Step;
  /** What the body does once it goes on. Default `return`. */
  readonly then?: 'return' | 'throw' | 'look';
}

/** The messages that the process sends to its parent. */
export type CallerNews =
  | { readonly type: 'effect'; readonly key: string; readonly idempotencyKey: string }
  | { readonly type: 'stopped'; readonly key: string; readonly claim?: RecordClaim }
  | { readonly type: 'ended'; readonly key: string; readonly result: unknown; readonly code: string | null };

type Reach = (step: Step, sent?: RecordClaim) => Promise<void>;

const goOn = new Promise((resolve) => process.once('message', resolve));

/** Simulates a process that is killed before any of its command timeouts has expired. */
const clockWithoutTimeouts: Clock = {
  ...systemClock,
  schedule: (delayMs, run) => systemClock.schedule(delayMs * 1_000, run),
};

function call(store: IdempotencyStore, leaseMs: number, order: CallOrder): Promise<void> {
  const { key, stopAt, then = 'return' } = order;
  const report = (news: CallerNews): Promise<void> =>
    new Promise((resolve) => process.send?.(news, undefined, undefined, () => resolve()));
  let claim: RecordClaim | undefined;
  const reach: Reach = async (step, sent) => {
    claim ??= sent;
    if (step !== stopAt) return;
    await report({ type: 'stopped', key, claim });
    await goOn;
  };
  const body = async (attempt: Attempt): Promise<string> => {
    await reach('before the effect');
    await report({ type: 'effect', key, idempotencyKey: then === 'look' ? attempt.idempotencyKey : key });
    await reach('after the effect');
    if (then === 'throw') throw new Error('first failed');
    return 'first';
  };
  const clock = stopAt.endsWith('the effect') ? systemClock : clockWithoutTimeouts;
  const service = new IdempotencyService({ store: stopping(store, reach), clock });
  const ended = (result: unknown, code: string | null): Promise<void> =>
    report({ type: 'ended', key, result, code });
  return service.runOnce(key, { leaseMs, waitMs: 0 }, body).then(
    (result) => ended(result, null),
    (error: Error) => ended(error.message, isLockError(error) ? error.code : null),
  );
}

/** The store, with halts around its steps. */
function stopping(store: IdempotencyStore, reach: Reach): IdempotencyStore {
  return {
    kind: store.kind,
    minLeaseMs: store.minLeaseMs,
    claim: async (claim) => {
      await reach('before the claim');
      const response = await store.claim(claim, 5_000);
      await reach('before the response to the claim', claim);
      return response;
    },
    settle: async (id, ownerId, ending) => {
      await reach('before the completion');
      const response = await store.settle(id, ownerId, ending, 5_000);
      await reach('before the response to the completion');
      return response;
    },
    renew: (renewal, timeoutMs) => store.renew(renewal, timeoutMs),
    resolve: (id, result, keepMs, timeoutMs) => store.resolve(id, result, keepMs, timeoutMs),
    forget: (id, timeoutMs) => store.forget(id, timeoutMs),
    read: (id, timeoutMs) => store.read(id, timeoutMs),
    purge: (limit, timeoutMs) => store.purge(limit, timeoutMs),
    close: () => store.close(),
  };
}

if (process.argv[2]?.startsWith('{')) {
  const order = JSON.parse(process.argv[2]) as CallerOrder;
  const store = idempotencyStoreAt(order.place);
  await store.read('', 20_000); // connecting takes longer than a command may
  await Promise.all(order.calls.map((each) => call(store, order.leaseMs, each)));
  process.exit(0); // connections are left as they are: this process is made to be killed
}

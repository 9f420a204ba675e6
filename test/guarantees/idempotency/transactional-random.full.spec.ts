import { AsyncLocalStorage } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import {
  IdempotencyService,
  type Attempt,
  type IdempotencyStore,
  type OwnedClaim,
  type RecordEnding,
  type RunOnceOptions,
} from 'nestjs-distributed-lock';
import { managerOf } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { elsewhere } from '../../support/owners.js';
import { CommitFaults } from './commit-faults.js';
import { codeOf, TransactionalPlace, write, type Replica } from './transactional-place.js';
import { SEED } from '../../support/seed.js';

const REPLICAS = 4;
const KEYS = 10;
const CALLS_IN_A_ROW = 5;
const LAPSE_EVERY_MS = 25;
/** Long enough that no command times out on a slow machine. */
const [LEASE_MS, WAIT_MS] = [15_000, 60_000];

type Random = (below: number) => number;

/** The key of the enclosing call, which a store does not receive. */
const called = new AsyncLocalStorage<string>();

/** Where calls run, and what becomes of them by chance. */
interface Caller {
  readonly service: IdempotencyService;
  readonly faults: CommitFaults;
}

interface Rules {
  readonly random: Random;
  readonly keys: readonly string[];
  readonly modes: readonly ('first' | 'inside')[];
  /** A COMMIT may be carried out without a response. */
  readonly responsesGetLost: boolean;
  readonly leasesEnd: boolean;
  /** In each process. */
  readonly callsAtATime: number;
}

/** The results that callers of each key got. */
type Results = Map<string, Set<string>>;

async function body(random: Random, attempt: Attempt): Promise<string> {
  const { key } = attempt;
  const manager = managerOf(attempt);
  const mark = randomUUID();
  const [fate, pauseMs] = [random(10), random(30)];
  if (fate === 0) throw new Error('before the effect');
  await write(manager, key, mark);
  await sleep(pauseMs);
  await manager.query('SELECT 1');
  if (fate === 1) throw new Error('after the effect');
  if (fate === 2) {
    const branch = async (): Promise<void> => {
      for (let nr = 0; nr < 3; nr += 1) await write(manager, key, `${mark} ${nr}`);
    };
    void codeOf(branch());
    throw new Error('beside a branch that goes on');
  }
  return mark;
}

function call(
  { service }: Caller,
  key: string,
  options: RunOnceOptions<string>,
  work: (attempt: Attempt) => Promise<string>,
): Promise<string> {
  return elsewhere(() => called.run(key, () => service.runOnce(key, options, work)));
}

async function callsInARow(caller: Caller, rules: Rules, results: Results): Promise<void> {
  const { random, keys, modes, responsesGetLost } = rules;
  for (let nr = 0; nr < CALLS_IN_A_ROW; nr += 1) {
    const key = keys[random(keys.length)] as string;
    const claim = modes[random(modes.length)] as 'first' | 'inside';
    const fault = random(8);
    if (fault === 0) caller.faults.loseNextCommit();
    if (fault === 1 && responsesGetLost) caller.faults.loseNextResponse();
    const options: RunOnceOptions<string> = {
      transactional: { claim },
      maxAttempts: 1_000,
      leaseMs: LEASE_MS,
    };
    await call(caller, key, options, (attempt) => body(random, attempt)).then(
      (result) => results.set(key, (results.get(key) ?? new Set()).add(result)),
      () => undefined,
    );
  }
}

async function mixedRun(
  place: TransactionalPlace,
  callers: readonly Caller[],
  rules: Rules,
): Promise<Results> {
  const results: Results = new Map();
  const rows = callers.flatMap((caller) =>
    Array.from({ length: rules.callsAtATime }, () => callsInARow(caller, rules, results)),
  );
  let over = false;
  const lapsing = (async () => {
    for (; !over && rules.leasesEnd; await sleep(LAPSE_EVERY_MS)) await place.lapse();
  })();
  await Promise.all(rows);
  over = true;
  await lapsing;
  return results;
}

/** One more call for each key, without faults. It must return the effect, whichever attempt caused it. */
async function lastCalls(caller: Caller, rules: Rules, results: Results): Promise<void> {
  const { keys, modes } = rules;
  caller.faults.next = undefined;
  for (const [nr, key] of keys.entries()) {
    const claim = modes[nr % modes.length] as 'first' | 'inside';
    const options = { transactional: { claim }, maxAttempts: 1_000, leaseMs: LEASE_MS, waitMs: WAIT_MS };
    const result = await call(caller, key, options, plainBody);
    results.set(key, (results.get(key) ?? new Set()).add(result));
  }
}

async function plainBody(attempt: Attempt): Promise<string> {
  const mark = randomUUID();
  await write(managerOf(attempt), attempt.key, mark);
  return mark;
}

/** The keys for which there is not exactly the one effect that all their callers received. */
async function anomalies(place: TransactionalPlace, { keys }: Rules, results: Results): Promise<string[]> {
  const found: string[] = [];
  for (const key of keys) {
    const effects = await place.effectsOf(key);
    const returned = [...(results.get(key) ?? [])];
    if (effects.length !== 1 || returned.join() !== effects[0])
      found.push(`${key}: returned ${returned.join()}, there are ${effects.join()}`);
  }
  return found;
}

/** Completes records when the transaction is over, in a statement of its own; `between` is what happens before that. */
function completingAfterwards(
  { dataSource, store }: Replica,
  between: (key: string) => Promise<void>,
): IdempotencyStore {
  const { transactions } = store;
  if (!transactions) throw new Error('no transactions');
  const settleWithin = async (
    { id, ownerId }: OwnedClaim,
    _isolation: unknown,
    work: (manager: unknown) => Promise<RecordEnding>,
  ): Promise<'settled' | 'refused'> => {
    const ending = await dataSource.transaction(work);
    await between(called.getStore() ?? '');
    return store.settle(id, ownerId, ending, 5_000);
  };
  return withProperties(store, { transactions: withProperties(transactions, { settleWithin }) });
}

function withProperties<T extends object>(target: T, others: object): T {
  return new Proxy(target, {
    get(_, name) {
      const value: unknown = Reflect.get(name in others ? others : target, name);
      return typeof value === 'function' ? (value.bind(target) as unknown) : value;
    },
  });
}

describeOnEachDatabase(`random transactional calls (SEED=${SEED})`, (start, dialect) => {
  const random: Random = (below) => Math.floor(Math.random() * below);
  let place: TransactionalPlace;
  const replicas: (Replica & { readonly faults: CommitFaults })[] = [];

  beforeAll(async () => {
    place = await TransactionalPlace.on(await start());
    for (let nr = 0; nr < REPLICAS; nr += 1) {
      const faults = new CommitFaults();
      replicas.push({ ...(await place.replica({}, faults.prepare)), faults });
    }
  });
  afterAll(() => place.stop());

  const rulesFor = (modes: Rules['modes']): Rules => ({
    random,
    keys: Array.from({ length: KEYS }, () => randomUUID()),
    modes,
    responsesGetLost: dialect !== 'sqlite',
    leasesEnd: dialect !== 'sqlite', // its plain driver would stop this process until the file is free
    callsAtATime: dialect === 'sqlite' ? 1 : 5, // its one writer keeps all others waiting
  });

  it('have one effect for each key, and return it to all its callers, through failures and takeovers', async () => {
    const rules = rulesFor(['first', 'inside']);
    const results = await mixedRun(place, replicas, rules);
    await lastCalls(replicas[0] as Caller, rules, results);
    expect(await anomalies(place, rules, results)).toEqual([]);
  });

  if (dialect !== 'sqlite')
    it('are seen to have more, of every key, where the record is completed after the transaction', async () => {
      const rules = rulesFor(['first']);
      const takeOver = takingOver(rules);
      const callers = replicas.map((replica) => ({
        faults: new CommitFaults(),
        service: new IdempotencyService({
          store: completingAfterwards(replica, takeOver),
          fences: replica.locks.fences,
        }),
      }));
      const results = await mixedRun(place, callers, rules);
      await lastCalls(callers[0] as Caller, rules, results);
      expect(await anomalies(place, rules, results)).toHaveLength(KEYS);
    });

  /** Ends the lease of a record just before it is first completed, and has a successor do the work as well. */
  function takingOver({ keys }: Rules): (key: string) => Promise<void> {
    const [successor] = replicas;
    const seen = new Set<string>();
    return async (key) => {
      if (seen.has(key) || !successor || !keys.includes(key)) return;
      seen.add(key);
      await place.lapse();
      await lastCalls(successor, { ...rulesFor(['first']), keys: [key] }, new Map());
    };
  }
});

// Generates bursts of calls that arrive in one turn of the event loop, on two replicas, and compares them with a model:
// a key with `capacity` places, of which `held` are taken, admits min(calls, capacity - held) calls.
import { setTimeout as sleep } from 'node:timers/promises';

import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  type DistributedLockOptions,
  type LockStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { defer, lastValueFrom } from 'rxjs';

import { describeOnDatabases, describeOnEachDatabase } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';
import { seededRandom } from '../../../support/seed.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { leaveToMatrix, programCount } from '../../../support/suites.js';

const PROGRAMS = programCount({ short: 3, full: 12 });
const BURSTS = 4;

interface Kind {
  readonly name: string;
  readonly keys: number;
  readonly permits?: number;
}

const EXCLUSIVE: readonly Kind[] = [
  { name: 'a lock', keys: 1 },
  { name: 'two locks', keys: 2 },
];
const SEMAPHORES: readonly Kind[] = [
  { name: 'a semaphore of one', keys: 1, permits: 1 },
  { name: 'a semaphore of three', keys: 1, permits: 3 },
  { name: 'a semaphore of ten', keys: 1, permits: 10 },
  { name: 'two semaphores', keys: 2, permits: 3 },
];
const ALL = [...EXCLUSIVE, ...SEMAPHORES];

type Work = () => Promise<void>;
type Caller = (id: number, work: Work) => Promise<unknown>;

const opened = new Opened();
let lastId = 0;

/** Each way to take a lock without waiting, or with a wait that is shorter than a round trip. */
async function callersOfReplica({ keys, permits }: Kind, setup: DistributedLockOptions): Promise<Caller[]> {
  const keyOf = (id: number) => (keys === 1 ? `a:${id}` : [`a:${id}`, `b:${id}`]);
  const options = { permits, ttlMs: 600_000 };
  class Exports {
    @Locked(keyOf, { ...options, onBusy: 'skip' })
    run(_id: number, work: Work) {
      return work();
    }

    @Locked(keyOf, { ...options, onBusy: 'skip', returns: 'observable' })
    stream(_id: number, work: Work) {
      return defer(work);
    }

    @Idempotent('export:<2>', { fingerprint: false })
    @Locked(keyOf, { ...options, onBusy: 'skip' })
    once(_id: number, work: Work, _call: number) {
      return work();
    }
  }
  const imports = [DistributedLockModule.forRoot({ ...setup })];
  const app = await (await Test.createTestingModule({ imports, providers: [Exports] }).compile()).init();
  opened.atEnd(() => app.close());
  const [locks, exports] = [app.get(LockService), app.get(Exports)];
  return [
    (id, work) => exports.run(id, work),
    (id, work) => lastValueFrom(exports.stream(id, work), { defaultValue: undefined }),
    (id, work) => exports.once(id, work, (lastId += 1)),
    (id, work) => locks.withLock(keyOf(id), { ...options, onBusy: 'skip' }, work),
    (id, work) => locks.withLock(keyOf(id), { ...options, onBusy: 'skip', waitMs: 1 }, work),
    async (id, work) => {
      const lease = await locks.tryAcquire(keyOf(id), options);
      if (lease) await work().then(() => lease.release());
    },
  ];
}

/** Resolves with the function that ends the call's work, or with undefined if the call was skipped. */
function arrive(caller: Caller, id: number): Promise<(() => Promise<unknown>) | undefined> {
  return new Promise((resolve, reject) => {
    const call = caller(id, () => new Promise((finish) => resolve(() => (finish(), call))));
    call.then(() => resolve(undefined), reject);
  });
}

/**
 * Returns the bursts that differ from the model.
 *
 * The clock ends the waits at once, and then stands still. So they end before a response, and no command times out.
 */
async function differences(kind: Kind, setup: DistributedLockOptions): Promise<object[]> {
  const random = seededRandom(kind.name);
  const below = (limit: number) => Math.floor(random() * limit);
  const clock = new ManualClock();
  const replicas = [
    await callersOfReplica(kind, { ...setup, clock }),
    await callersOfReplica(kind, { ...setup, clock }),
  ];
  const capacity = kind.permits ?? 1;
  const found: object[] = [];
  for (let program = 0; program < PROGRAMS; program += 1) {
    const id = (lastId += 1);
    const callers = replicas.slice(0, 1 + below(2)).flat();
    const holders: (() => Promise<unknown>)[] = [];
    for (let burst = 0; burst < BURSTS; burst += 1) {
      const chosen = Array.from({ length: 1 + below(capacity + 4) }, () => below(callers.length));
      const arrivals = Promise.all(chosen.map((index) => arrive(callers[index] as Caller, id)));
      await clock.advance(1);
      while (!(await Promise.race([arrivals, sleep(1)]))) await clock.advance(0.01);
      const admitted = (await arrivals).filter((end) => end !== undefined);
      const expected = Math.min(chosen.length, capacity - holders.length);
      if (admitted.length !== expected)
        found.push({ program, burst, chosen, expected, admitted: admitted.length });
      holders.push(...admitted);
      for (const end of holders.splice(0, below(holders.length + 1))) await end();
    }
    for (const end of holders) await end();
  }
  return found;
}

/** A memory store whose commands arrive late and out of order. */
function distantStore(): LockStore {
  const store = memoryStore();
  const random = seededRandom('latency');
  return {
    kind: 'distant',
    minTtlMs: 1,
    keepsReleasedKeys: true,
    offersPermits: true,
    tryAcquire: (claim, timeoutMs) => sleep(random() * 4).then(() => store.tryAcquire(claim, timeoutMs)),
    renew: (claims, timeoutMs) => store.renew(claims, timeoutMs),
    release: (request, timeoutMs) => store.release(request, timeoutMs),
    close: () => store.close(),
  };
}

describe('calls that arrive together, on a store that reorders commands', () => {
  it.each(ALL)('fill exactly the free places of $name', async (kind) => {
    expect(
      await differences(kind, { store: distantStore(), idempotency: { store: memoryIdempotencyStore } }),
    ).toEqual([]);
  });
});

describeWithServers(['redis'], 'calls that arrive together, on Redis', () => {
  it.each(ALL)('fill exactly the free places of $name', async (kind) => {
    expect(await differences(kind, { store: opened.server(await startRedis()).url })).toEqual([]);
  });
});

describeOnEachDatabase('calls that arrive together for permits', (start, dialect) => {
  leaveToMatrix();
  it.each(SEMAPHORES)('fill exactly the free places of $name', async (kind) => {
    const { place } = opened.server(await start());
    expect(await differences(kind, { store: dialect === 'sqlite' ? `sqlite:${place}` : place })).toEqual([]);
  });
});

describeOnDatabases(['postgres'], 'calls that arrive together', (start) => {
  it.each(EXCLUSIVE)('fill exactly the free places of $name', async (kind) => {
    expect(await differences(kind, { store: opened.server(await start()).place })).toEqual([]);
  });
});

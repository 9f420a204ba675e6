import type { Lease, LockService, LockStore } from 'nestjs-distributed-lock';
import { memoryStore, storesAt } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { run } from '../../../../libs/distributed-lock/src/operations/cli/run.js';
import { describeOnEachDatabase, type TestDatabase } from '../../../support/databases.js';
import { eventually, until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { seededRandom } from '../../../support/seed.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { lockStoreAt } from '../../../support/store-places.js';

const TTL_MS = 600_000;
const PATIENCE_MS = 60_000;
const opened = new Opened();

/** A replica whose commands time out only when the test advances its clock. */
function replicaOn(store: LockStore, clock = new ManualClock()): LockService {
  const { tryAcquire, lookAtSlots } = store;
  store.tryAcquire = (claim) => tryAcquire.call(store, claim, PATIENCE_MS);
  if (lookAtSlots) store.lookAtSlots = (keys) => lookAtSlots.call(store, keys, PATIENCE_MS);
  const locks = opened.service(store, clock);
  const dueTimers = setInterval(() => void clock.advance(0), 2);
  opened.atEnd(() => locks.close(0).then(() => clearInterval(dueTimers)));
  return locks;
}

/** Each replica gets `calls` calls at once. Returns the leases of those that were admitted. */
async function burst(replicas: LockService[], calls: number, key: string, permits: number): Promise<Lease[]> {
  const all = replicas.flatMap((locks) =>
    Array.from({ length: calls }, () => locks.tryAcquire(key, { permits, ttlMs: TTL_MS })),
  );
  return (await Promise.all(all)).filter((lease) => lease !== null);
}

async function shownTokens(locks: LockService, key: string): Promise<unknown[]> {
  const { holder, others } = await locks.show(key);
  return (holder ? [holder, ...others] : []).map(({ token }) => token).sort();
}

/** Plays random histories on three replicas. The model is the list of holders, and the number of cooldowns. */
async function expectModel(connect: () => LockStore): Promise<void> {
  const random = seededRandom('permits');
  const below = (limit: number) => Math.floor(random() * limit);
  const replicas = [0, 1, 2].map(() => replicaOn(connect()));
  for (const permits of [1, 2, 3, 7, 20]) {
    const key = `model:${permits}`;
    const [held, ended, cooldowns]: [Lease[], Lease[], null[]] = [[], [], []];
    const free = () => permits - held.length - cooldowns.length;
    const anyReplica = () => replicas[below(3)] as LockService;
    const takeOne = (leases: Lease[]) => leases.splice(below(leases.length), 1);
    const arrive = async () => {
      const [callers, calls] = [replicas.slice(below(3)), 1 + below(permits / 3)];
      const admitted = await burst(callers, calls, key, permits);
      expect(admitted).toHaveLength(Math.min(callers.length * calls, free()));
      held.push(...admitted);
    };
    const release = async () => {
      for (const lease of held.splice(below(held.length))) expect(await lease.release()).toBe('released');
    };
    const renew = () => Promise.all(held.map((lease) => lease.extend(TTL_MS)));
    const forceRelease = async () => {
      for (const lease of takeOne(held)) {
        await anyReplica().forceRelease(key, { token: lease.hold.token, reason: 'it hangs' });
        ended.push(lease);
      }
    };
    const comeBack = async () => {
      for (const lease of takeOne(ended)) {
        await expect(lease.extend(TTL_MS)).rejects.toMatchObject({ code: 'LEASE_LOST' });
        await lease.release();
      }
    };
    const coolDown = async () => {
      if (free() < 2) return;
      await anyReplica().withLock(key, { permits, ttlMs: TTL_MS, minHoldMs: TTL_MS }, () =>
        cooldowns.push(null),
      );
    };
    const actions = [arrive, arrive, arrive, release, renew, forceRelease, comeBack, coolDown];
    for (let step = 0; step < 40; step += 1) {
      await actions[below(actions.length)]?.();
      const tokens = [...held.map(({ hold }) => hold.token), ...cooldowns].sort();
      expect(await shownTokens(anyReplica(), key)).toEqual(tokens);
    }
  }
}

describe('permits, in memory', () => {
  it('follow the model', async () => {
    const store = memoryStore();
    await expectModel(() => store);
  });
});

describeWithServers(['redis'], 'permits, on Redis', () => {
  it('follow the model', async () => {
    const { url } = opened.server(await startRedis());
    await expectModel(() => lockStoreAt({ place: url }));
  });
});

describeOnEachDatabase('permits', (start, dialect) => {
  let database: TestDatabase;
  const connect = () => lockStoreAt(database);
  const replica = () => replicaOn(connect());

  beforeAll(async () => {
    database = await start();
    await createLockTables(database.source());
  });
  afterAll(() => database.stop());

  it('follow the model', () => expectModel(connect));

  it.each([
    { taken: 0, calls: 33, admitted: 99 },
    { taken: 0, calls: 200, admitted: 100 },
    { taken: 99, calls: 200, admitted: 1 },
  ])(
    'admit $admitted of 3 × $calls calls while $taken of 100 are taken',
    async ({ taken, calls, admitted }) => {
      const key = `burst:${admitted}`;
      await burst([replica()], taken, key, 100);
      expect(await burst([replica(), replica(), replica()], calls, key, 100)).toHaveLength(admitted);
    },
  );

  it('take one command while all are free, and at most three for the last one', async () => {
    const store = connect() as Required<LockStore>;
    const locks = replicaOn(store);
    const spies = [jest.spyOn(store, 'tryAcquire'), jest.spyOn(store, 'lookAtSlots')];
    const commands = () => spies.reduce((sum, { mock }) => sum + mock.calls.length, 0);
    await locks.acquire('cost', { permits: 20, ttlMs: TTL_MS });
    expect(commands()).toBe(1);
    await burst([replica()], 18, 'cost', 20);
    await locks.acquire('cost', { permits: 20 });
    expect(commands()).toBeLessThanOrEqual(1 + 3);
  });

  it.each(['is lost', 'comes after the timeout', 'comes after an abort'])(
    'leak none if the response to a grant %s',
    async (fault) => {
      const [store, clock, other] = [connect(), new ManualClock(), replica()];
      await burst([other], 9, fault, 10);
      let caller: AbortController;
      const { tryAcquire } = store;
      store.tryAcquire = async (claim, timeoutMs) => {
        const response = await tryAcquire.call(store, claim, timeoutMs);
        if (response.kind === 'busy') return response;
        if (fault === 'is lost') throw new Error('the connection was reset');
        if (fault === 'comes after an abort') caller.abort(new Error('aborted'));
        await clock.advance(caller.signal.aborted ? 1 : 3_000);
        return response;
      };
      const locks = replicaOn(store, clock);
      for (let round = 0; round < 3; round += 1) {
        caller = new AbortController();
        const options = { permits: 10, ttlMs: TTL_MS, outageWaitMs: 0, signal: caller.signal };
        const call = locks.tryAcquire(fault, options);
        await expect(call).rejects.toThrow(/was not taken|aborted/);
        await eventually(async () => {
          await clock.advance(20);
          expect(await shownTokens(other, fault)).toHaveLength(9);
        }, 20_000);
      }
    },
  );

  it('give the last permit to a call that waits for the store, although its first grant was lost', async () => {
    const [store, other] = [connect(), replica()];
    await burst([other], 9, 'retried', 10);
    const { tryAcquire } = store;
    let grants = 0;
    store.tryAcquire = async (claim) => {
      const response = await tryAcquire.call(store, claim, PATIENCE_MS);
      if (response.kind === 'granted' && ++grants === 1) throw new Error('the connection was reset');
      return response;
    };
    const lease = await opened
      .service(store)
      .tryAcquire('retried', { permits: 10, ttlMs: TTL_MS, outageWaitMs: 20_000 });
    expect(grants).toBeGreaterThan(1);
    expect(await lease?.release()).toBe('released');
    await eventually(async () => expect(await shownTokens(other, 'retried')).toHaveLength(9));
  });

  it('give a released permit to a waiting replica', async () => {
    const held = await burst([replica()], 3, 'waiting', 3);
    const locks = opened.service(connect());
    const waiter = locks.acquire('waiting', { permits: 3, waitMs: Infinity });
    await until('it waits', () => locks.overview().waiting.length === 1);
    await held[1]?.release();
    await waiter;
    expect(await shownTokens(locks, 'waiting')).toHaveLength(3);
  });

  it('work with a key that the table has to escape and shorten', async () => {
    expect(await burst([replica(), replica()], 2, '\\'.padEnd(1_024, 'é'), 3)).toHaveLength(3);
  });

  it('apply the higher of two limits, and ignore a lock on the same key', async () => {
    expect(await burst([replica()], 9, 'deploy', 5)).toHaveLength(5);
    expect(await burst([replica()], 9, 'deploy', 8)).toHaveLength(3);
    expect(await replica().show('deploy')).toMatchObject({ permits: 8 });
    expect(await replica().tryAcquire('deploy')).not.toBeNull();
  });

  it('are limited to 100', async () => {
    await expect(replica().acquire('many', { permits: 101 })).rejects.toThrow('allows at most 100 permits');
  });

  it('are listed, shown and released by the command line', async () => {
    const url = dialect === 'sqlite' ? `sqlite:${database.place}` : database.place;
    const command = async (...words: string[]): Promise<string> => {
      let output = '';
      const stream = { write: (text: string) => (output += text) };
      await run([...words, '--store', url], { stdout: stream, stderr: stream });
      return output;
    };
    const locks = opened.service((await storesAt(url)).locks);
    const options = { permits: 5, ttlMs: TTL_MS, waitMs: Infinity };
    const [{ hold }, other] = [
      await locks.acquire('exports', options),
      await locks.acquire('exports', options),
    ];
    expect(await command('show', 'exports')).toMatch(/^2 of 5 permits of "exports" are taken/);
    await eventually(async () => expect((await command('ls')).match(/ exports /g)).toHaveLength(2));
    expect(
      await command('release', 'exports', '--token', String(hold.token), '--reason', 'it hangs'),
    ).toMatch(/^A permit of "exports" is free/);
    expect(await shownTokens(locks, 'exports')).toEqual([other.hold.token]);
  });
});

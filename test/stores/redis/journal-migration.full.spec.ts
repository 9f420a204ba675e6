import { Cluster } from 'ioredis';
import { IdempotencyService } from 'nestjs-distributed-lock';
import { type RedisClient, redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import type { JournalEntry, JournalStore } from 'nestjs-distributed-lock/store';

import { entryAfter } from '../../../libs/distributed-lock/test/step-internals.js';

import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';
import { describeWithServers, type RedisCluster, startRedisCluster } from '../../support/servers/index.js';

const [TIMEOUT_MS, HOUR_MS] = [30_000, 3_600_000];
const below = (limit: number) => Math.floor(Math.random() * limit);
const byId = (a: JournalEntry, b: JournalEntry) => a.id.localeCompare(b.id);

describeWithServers(['redis'], 'the journal on a cluster, while its slot migrates', () => {
  let redis: RedisCluster;
  let client: Cluster;
  let journal: JournalStore;

  beforeAll(async () => {
    redis = await startRedisCluster();
    client = new Cluster([...redis.addresses], { retryDelayOnTryAgain: 1, maxRedirections: 4 });
    journal = redisIdempotencyStore({ client }).journal!;
  });
  afterAll(async () => {
    client.disconnect();
    await redis.stop();
  });

  /** Runs `work` before any key has moved, and again when all have. */
  async function move(tag: string, work: () => Promise<void>): Promise<void> {
    const slot = await redis.slotOf(tag);
    const owner = await redis.ownerOf(slot);
    await redis.move(
      slot,
      redis.nodes.find((node) => node !== owner)!,
      work,
    );
  }

  it.each([
    ['empty', 0],
    ['filled', 40],
  ])('follows the model, from the start %s', async (space, earlierWrites) => {
    const model = new Map<string, JournalEntry>();
    let serial = 0;
    const writeRandomly = async (writes = 60) => {
      for (let i = 0; i < writes; i += 1) {
        const id = `call${below(4 + serial / 10)}`;
        const stored = model.get(id) ?? null;
        const write = {
          id,
          fence: (stored?.fence ?? 5) + [0, 0, 0, 1, -1][below(5)]!,
          version: (stored?.version ?? 0) + below(3),
          isOpen: below(2) === 0,
          body: `body ${(serial += 1)}`,
        };
        model.set(id, entryAfter(stored, write));
        const written = await journal.put(space, { ...write, forMs: write.isOpen ? 0 : HOUR_MS }, TIMEOUT_MS);
        expect([written, await journal.get(space, id, TIMEOUT_MS)]).toEqual([model.get(id), model.get(id)]);
      }
      const open = [...model.values()].filter(({ isOpen }) => isOpen).sort(byId);
      expect((await journal.takeDue(space, 100, 0, TIMEOUT_MS)).sort(byId)).toEqual(open);
      const { entries } = await journal.list(space, '', 100, TIMEOUT_MS);
      expect([...entries].sort(byId)).toMatchObject(open);
      expect(await journal.count(space, 0, TIMEOUT_MS)).toBe(open.length);
    };
    await writeRandomly(earlierWrites);
    await move(space, writeRandomly);
    await writeRandomly();
    await move(space, writeRandomly);
    await writeRandomly();
  });

  it('deletes a closed entry of that time when it has expired', async () => {
    const write = { id: 'call', fence: 1, version: 1, isOpen: false, body: 'closed', forMs: 1 };
    await move('expiry', async () => void (await journal.put('expiry', write, TIMEOUT_MS)));
    await eventually(async () => {
      expect(await journal.takeDue('expiry', 10, 0, TIMEOUT_MS)).toEqual([]);
      expect(await client.hkeys('idempotency:journal:{expiry}:open')).toEqual(['#']);
    });
    expect(await journal.get('expiry', 'call', TIMEOUT_MS)).toBeNull();
  });

  it('rejects the write of an owner that has paused until a successor has closed the entry', async () => {
    const [paused, resumed] = [deferred(), deferred()];
    const send =
      (command: 'eval' | 'evalsha'): RedisClient['eval'] =>
      async (text, keys, ...rest) => {
        if (keys === 3) await (paused.resolve(), resumed.promise);
        return client[command](text, keys, ...rest);
      };
    const slow = redisIdempotencyStore({
      client: { eval: send('eval'), evalsha: send('evalsha'), info: () => Promise.resolve('') },
    }).journal!;
    const late = { id: 'call', fence: 1, version: 0, isOpen: true, body: 'late', forMs: HOUR_MS };
    const closed = { id: 'call', fence: 2, version: 1, isOpen: false, body: 'closed' };
    let writing: Promise<JournalEntry> | undefined;
    await move('race', () => ((writing ??= slow.put('race', late, TIMEOUT_MS)), paused.promise));
    await journal.put('race', { ...closed, forMs: HOUR_MS }, TIMEOUT_MS);
    resumed.resolve();
    expect([await writing, await journal.count('race', 0, TIMEOUT_MS)]).toEqual([closed, 0]);
  });

  it('lets payments go on, and gives a new key after a decline', async () => {
    const store = redisIdempotencyStore({
      cluster: redis.addresses,
      keyPrefix: '{shop}:',
      requirePersistence: false,
    });
    const calls = new IdempotencyService({ store, namespace: 'shop' });
    const keys: string[] = [];
    const charge = (card: string, key: string) => {
      keys.push(key);
      if (card === 'bad') throw new Error('declined');
    };
    const pay = (card: string) =>
      calls
        .runOnce('payment:1', {}, ({ step }) =>
          step('charge', card, charge, { onUnknown: 'reject', isRefusal: () => true }),
        )
        .then(
          () => 'paid',
          ({ message }: Error) => message,
        );
    const told = [await pay('bad')];
    await move('shop', async () => void told.push(await pay('bad')));
    told.push(await pay('visa'));
    await calls.close();
    expect(told).toEqual(['declined', 'declined', 'declined', 'paid']);
    expect(keys.map((key) => key.split('#')[1])).toEqual([undefined, '2', '3', '4']);
  });
});

import type { ClientSession } from 'mongodb';
import { mongodbStore } from 'nestjs-distributed-lock/mongodb';

import { deferred } from '../../support/deferred.js';
import { Opened } from '../../support/opened.js';
import { inRotation } from '../../support/rotation.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../support/servers/index.js';
import { type Bank, type Layer, openBank } from './bank.js';
import { startSilentProxy } from './silent-proxy.js';
import { watchWarnings } from './warnings.js';

/** Longer than the timeout of any command. */
const BEYOND_TIMEOUT_MS = 5_100;

function limitsOfFenceWrites({ client }: Bank): number[] {
  const limitsMs: number[] = [];
  client.on('commandStarted', ({ command }) => {
    if (command['findAndModify'] === 'lock_fence') limitsMs.push(command['maxTimeMS']);
  });
  return limitsMs;
}

describeWithServers(['mongodb'], 'a command for MongoDB', () => {
  const opened = new Opened();
  let set: MongoReplicaSet;
  let other: Bank;

  async function open(url: string, layer?: Layer) {
    const bank = await openBank(url, layer);
    opened.atEnd(() => bank.close());
    return bank;
  }

  /** With a single connection, nothing goes on unless a command that has timed out gives it back. */
  async function openBehindProxy(layer?: Layer) {
    const proxy = opened.server(await startSilentProxy(set.members[0]!.port));
    return { proxy, bank: await open(`${proxy.url}&maxPoolSize=1`, layer) };
  }

  /** Leaves a transaction open on a new account, whose lock has expired. Returns the function that ends it. */
  async function abandon(id: string) {
    const [begun, ended] = [deferred(), deferred()];
    await other.create(id);
    const call = other.transact(id, async (session) => {
      await other.add(id, 100, session).then(begun.resolve);
      await ended.promise;
      throw new Error('crashed');
    });
    const end = () => (ended.resolve(), call.catch(String));
    opened.atEnd(end);
    await begun.promise;
    await other.expire(id);
    return end;
  }

  beforeAll(async () => {
    set = await startMongoReplicaSet();
    // So no test can pass because the server has ended a transaction by itself.
    await set.admin({ setParameter: 1, transactionLifetimeLimitSeconds: 3_600 });
    other = await openBank(set.url);
  });
  afterAll(async () => {
    await other.close();
    await set.stop();
  });

  it('ends on a silent connection, wherever a transaction is, and the work runs once', async () => {
    const points = [
      { command: /update.*lock_session/s },
      { command: /lock_fence.*startTransaction/s },
      { command: /findAndModify.*idempotency_marker/s },
      { command: /commitTransaction/ },
      { command: /delete.*lock_session/s },
      { command: /abortTransaction/, fails: true },
      { command: /abortTransaction/, fails: true, times: 2 },
    ];
    const cases = [];
    for (const point of points)
      for (const lost of ['request', 'reply'] as const)
        cases.push({
          ...point,
          lost,
          ...(await openBehindProxy(lost === 'reply' ? 'Mongoose' : 'the driver')),
        });

    const runs = cases.map(async ({ command, lost, fails, times = 1, proxy, bank }, i) => {
      const id = await other.create(`silent-${i}`);
      const work = jest.fn(async (session: ClientSession) => {
        await bank.add(id, 1, session);
        if (fails) throw new Error('declined');
        return 'booked';
      });
      proxy.lose(lost, command, times);
      const outcome = await bank.pay(id, ({ transaction }) => transaction('book', work)).catch(String);
      await other.deposit(id, 10);
      expect([
        command,
        lost,
        outcome,
        proxy.struck(),
        work.mock.calls.length,
        await bank.balanceOf(id),
      ]).toEqual([command, lost, fails ? 'Error: declined' : 'booked', times, 1, fails ? 10 : 11]);
    });
    await Promise.all(runs);
  });

  it('ends on a silent connection of a store, although the server has executed it', async () => {
    const { proxy, bank } = await openBehindProxy();
    const store = mongodbStore({ database: bank.client });
    proxy.lose('reply', /unanswered|find.*lock_process/s, 2);
    await expect(
      store.tryAcquire({ key: 'unanswered', ownerId: 'a', ttlMs: 600_000 }, 2_000),
    ).rejects.toMatchObject({ name: expect.stringMatching(/^(?:NoAnswer|MongoOperationTimeoutError)$/) });
    await expect(store.board!.read(2_000)).rejects.toMatchObject({
      name: expect.stringMatching(/^(?:NoAnswer|MongoOperationTimeoutError)$/),
    });
    expect(await store.look!('unanswered', 60_000)).toMatchObject({ ownerId: 'a' });
  });

  it('reads a list that is larger than one reply', async () => {
    const board = mongodbStore({ database: other.client.db('large') }).board!;
    for (const id of 'abc') await board.post({ id, text: id.repeat(6e6), keepForMs: 600_000 }, 60_000);
    expect((await board.read(60_000)).map(({ text }) => text[0])).toEqual(['a', 'b', 'c']);
  });

  it.each([
    [
      'the listing of its session',
      'lock_session',
      { writeConcernError: { code: 189, errmsg: 'stepped down' } },
    ],
    ['the check of its fence', 'lock_fence', { errorCode: 11602 }],
  ])('is repeated if a step-down interrupts %s', async (_, collection, failure) => {
    const id = await other.create(collection);
    const data = { failCommands: ['update'], namespace: `app.${collection}`, ...failure };
    const before = await set.admin({ configureFailPoint: 'failCommand', mode: { times: 2 }, data });
    await other.deposit(id, 1);
    const after = await set.admin({ configureFailPoint: 'failCommand', mode: 'off' });
    expect([await other.balanceOf(id), after['count'] - before['count']]).toEqual([1, 2]);
  });

  it('gives a fence write the remaining time if only its replication is slow', async () => {
    const bank = await open(set.url);
    const limitsMs = limitsOfFenceWrites(bank);
    const writeConcernError = { code: 50, errmsg: 'operation exceeded time limit' };
    const data = { failCommands: ['findAndModify'], namespace: 'app.lock_fence', writeConcernError };
    await set.admin({ configureFailPoint: 'failCommand', mode: { times: 1 }, data });
    await bank.locks.withLock('account:far', String);
    expect(limitsMs[0]).toBe(250);
    expect(limitsMs.at(-1)).toBeGreaterThan(500);
  });

  it('ends more abandoned transactions than its pool has connections', async () => {
    const ids = ['a', 'b', 'c', 'd'];
    const bank = await open(`${set.url}&maxPoolSize=2`, 'Mongoose');
    for (const id of ids) await abandon(id);
    await Promise.all(ids.map((id) => bank.deposit(id, 1)));
    expect(await Promise.all(ids.map(bank.balanceOf))).toEqual([1, 1, 1, 1]);
  });

  it.each(
    inRotation([
      ['its blocked fence write', /findAndModify":"lock_fence/],
      ['its read of the fence', /find":"lock_fence/],
      ['its read of the sessions', /find":"lock_session/],
      ['the kill', /killSessions/],
    ] as const),
  )('ends an abandoned transaction although the process pauses after %s', async (point, pattern) => {
    const id = point.replaceAll(' ', '-');
    const bank = await open(set.url);
    await abandon(id);
    let awaited: number | undefined;
    const pause = jest.fn(() =>
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, BEYOND_TIMEOUT_MS),
    );
    const onResponse = ({ requestId }: { requestId: number }) => void (requestId === awaited && pause());
    bank.client.on('commandSucceeded', onResponse).on('commandFailed', onResponse);
    bank.client.on('commandStarted', ({ command, requestId }) => {
      if (pattern.test(JSON.stringify(command))) awaited ??= requestId;
    });
    await bank.deposit(id, 1);
    expect([await bank.balanceOf(id), pause.mock.calls.length]).toEqual([1, 1]);
  });

  it('warns if it may not kill a session, and leaves the pool to the application meanwhile', async () => {
    const bank = await openBank(set.url, 'the driver', undefined, {
      maxPoolSize: 1,
      serverApi: { version: '1', strict: true },
    });
    opened.atEnd(() => bank.close());
    const end = await abandon('strict');
    const warnings = watchWarnings(opened);
    const limitsMs = limitsOfFenceWrites(bank);
    await expect(bank.deposit('strict', 1)).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    expect(warnings()).toContain('MONGODB_KILL_REJECTED');
    // Of the five seconds that the call has waited.
    expect(limitsMs.reduce((sum, ms) => sum + ms)).toBeLessThan(1_000);
    await end();
    await bank.deposit('strict', 1);
    expect(await bank.balanceOf('strict')).toBe(1);
  });
});

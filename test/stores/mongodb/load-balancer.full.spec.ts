import { AsyncResource } from 'node:async_hooks';

import type { ClientSession } from 'mongodb';
import { mongodbStore } from 'nestjs-distributed-lock/mongodb';

import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, type MongoCluster, startMongoCluster } from '../../support/servers/index.js';
import { type Bank, commandsOf, openBank } from './bank.js';
import { type RouterProxies, startRouterProxies } from './router-proxies.js';

const BYSTANDERS = ['a', 'b', 'x', 'y'];
const NEVER_MS = 3_600_000;

describeWithServers(['mongodb'], 'MongoDB behind a load balancer', () => {
  const opened = new Opened();
  let cluster: MongoCluster;
  let balancer: RouterProxies;
  let other: Bank;
  let [id, serial] = ['', 0];

  const newAccount = () => other.create(`z${(serial += 1)}`);
  const sessions = () => other.client.db().collection('lock_session');
  const listedSessions = () => sessions().countDocuments();
  const readFor = (ms: number, { accounts }: Bank, session: ClientSession) =>
    accounts.findOne({ _id: id, $where: `sleep(${ms}) || true` }, { session });

  /** Also counts the connections that are out of its pool. */
  async function open(maxPoolSize: number, layer: 'the driver' | 'Mongoose' = 'the driver') {
    const bank = await openBank(`${balancer.url}&maxPoolSize=${maxPoolSize}`, layer);
    opened.atEnd(() => bank.close());
    const taken = new Set<unknown>();
    bank.client.on('connectionCheckedOut', ({ connectionId }) => taken.add(connectionId));
    bank.client.on('connectionCheckedIn', ({ connectionId }) => taken.delete(connectionId));
    return { ...bank, commands: commandsOf(bank), taken };
  }

  async function expectCleanPool(bank: Awaited<ReturnType<typeof open>>): Promise<void> {
    expect(balancer.overlaps()).toBe(0);
    await eventually(() => expect(bank.taken.size).toBe(0), 10_000);
    for (const _id of BYSTANDERS) expect(await bank.accounts.findOne({ _id })).toMatchObject({ _id });
  }

  beforeAll(async () => {
    cluster = await startMongoCluster();
    await cluster.shard('accounts', 'm');
    other = await openBank(cluster.url);
    for (const bystander of BYSTANDERS) await other.create(bystander);
  });
  afterAll(async () => {
    await other.close();
    await cluster.stop();
  });
  beforeEach(async () => {
    balancer = opened.server(await startRouterProxies(cluster, 'a load balancer'));
    id = await newAccount();
    await sessions().deleteMany();
  });

  describe.each(['the driver', 'Mongoose'] as const)('with %s and a pool of one', (layer) => {
    let bank: Awaited<ReturnType<typeof open>>;

    beforeEach(async () => void (bank = await open(1, layer)));

    it.each([
      ['a command', 1],
      ['another service', 0],
    ])('ends the transaction of a lost lock while its work hangs in %s', async (obstacle, kills) => {
      const [written, service] = [deferred(), deferred()];
      opened.atEnd(() => Promise.resolve(service.resolve()));
      const call = bank.locks.withLock(`account:${id}`, { maxHoldMs: 4_000 }, () =>
        bank.db.transaction(async (session) => {
          await bank.add(id, 100, session).then(written.resolve);
          if (obstacle === 'a command') await readFor(NEVER_MS, bank, session).catch(String);
          await service.promise;
        }),
      );
      const outcome = call.catch((error: unknown) => error);
      await Promise.race([written.promise, call]);
      await other.accounts.updateOne({ _id: id }, { $inc: { balance: 1 } }, { maxTimeMS: 30_000 });
      service.resolve();
      expect(await outcome).toMatchObject({ code: 'LEASE_LOST' });
      await expectCleanPool(bank);
      expect([await other.balanceOf(id), bank.commands.count('killSessions')]).toEqual([1, kills]);
    });

    it.each([
      ['returns', () => 'booked', 'booked', 1],
      ['throws', () => Promise.reject(new Error('declined')), 'Error: declined', 0],
    ])('waits for a running command if the work %s', async (_, end, outcome, balance) => {
      const call = bank.transact(id, async (session) => {
        await bank.add(id, 1, session);
        const sent = new Promise((resolve) => bank.client.once('commandStarted', resolve));
        readFor(300, bank, session).catch(String);
        return sent.then(end);
      });
      expect(await call.catch(String)).toBe(outcome);
      await expectCleanPool(bank);
      expect([await other.balanceOf(id), bank.commands.count('killSessions')]).toEqual([balance, 0]);
    });

    it('ends the transaction if the work throws beside a command that hangs', async () => {
      const call = bank.transact(id, async (session) => {
        await bank.add(id, 100, session);
        const sent = new Promise((resolve) => bank.client.once('commandStarted', resolve));
        await Promise.all([
          readFor(NEVER_MS, bank, session),
          sent.then(() => Promise.reject(new Error('no'))),
        ]);
      });
      await expect(call).rejects.toThrow('no');
      await expectCleanPool(bank);
      await bank.deposit(id, 1);
      expect(await other.balanceOf(id)).toBe(1);
    });

    it('gives parallel commands of the work their own responses, also after a conflict', async () => {
      const readAll = (session: ClientSession) =>
        BYSTANDERS.map((_id) => bank.accounts.findOne({ _id }, { session }));
      const found = await bank.transact(id, (session) => Promise.all(readAll(session)));
      expect(found).toMatchObject(BYSTANDERS.map((_id) => ({ _id })));
      const change = (on: Bank, session?: ClientSession) =>
        on.accounts.updateOne({ _id: id }, { $inc: { balance: 1 } }, { session });
      const call = bank.transact(id, async (session) => {
        await bank.load(id, session);
        await change(other);
        await Promise.all([change(bank, session), ...readAll(session)]);
      });
      await expect(call).rejects.toMatchObject({ codeName: 'WriteConflict' });
      await expectCleanPool(bank);
      expect([await other.balanceOf(id), bank.commands.count('killSessions')]).toEqual([1, 0]);
    });

    it('books parallel calls with markers, and leaves no session listed', async () => {
      const ids = [id, await newAccount(), await newAccount()];
      const book = (one: string) =>
        bank.pay(one, ({ transaction }) =>
          transaction('book', (session: ClientSession) => bank.add(one, 1, session)),
        );
      await Promise.all(ids.map(book));
      expect(await Promise.all(ids.map(other.balanceOf))).toEqual([1, 1, 1]);
      expect([bank.commands.count('commitTransaction'), await listedSessions()]).toEqual([3, 0]);
      await expectCleanPool(bank);
    });

    it.each([
      ['commits', () => Promise.resolve(), 1],
      ['rolls back', () => Promise.reject(new Error('declined')), 0],
    ])('%s while another of its commands waits for the connection', async (_, end, balance) => {
      const look = AsyncResource.bind(() => mongodbStore({ database: bank.client }).look!('free', NEVER_MS));
      let waiting: Promise<unknown> | undefined;
      const call = bank.transact(id, async (session) => {
        await bank.add(id, 1, session);
        const queued = new Promise((resolve) => bank.client.once('connectionCheckOutStarted', resolve));
        waiting = look();
        await queued.then(end);
      });
      await call.catch(String);
      expect([await other.balanceOf(id), await listedSessions()]).toEqual([balance, 0]);
      expect([await waiting, await cluster.openTransactions()]).toEqual([null, 0]);
    });

    it.each(['before', 'during'])(
      'names the successor that took the lock %s the transaction',
      async (when) => {
        const succeed = AsyncResource.bind(() =>
          other.expire(id).then(() => other.locks.withLock(`account:${id}`, ({ token }) => token)),
        );
        let newestToken = 0;
        const call = bank.locks.withLock(`account:${id}`, async () => {
          if (when === 'before') newestToken = await succeed();
          await bank.db.transaction(async (session) => {
            await bank.add(id, 100, session);
            newestToken = await succeed();
          });
        });
        await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
        const rejection = bank.events.find(({ type }) => type === 'stale-write-refused');
        expect(JSON.stringify(rejection)).toContain(String(newestToken));
        expect(await other.balanceOf(id)).toBe(0);
      },
    );

    it('keeps its connection after it has rejected late commands', async () => {
      let kept!: ClientSession;
      const call = bank.transact(id, (session) => ((kept = session), Promise.reject(new Error('declined'))));
      await expect(call).rejects.toThrow('declined');
      const insert = { namespace: 'app.accounts', name: 'insertOne', document: {} } as const;
      const late = [
        () => bank.load(id, kept),
        () => bank.accounts.aggregate([], { session: kept }).toArray(),
        () => bank.client.bulkWrite([insert], { session: kept }),
      ];
      for (const send of late) {
        await expect(send()).rejects.toThrow('was not sent');
        await expectCleanPool(bank);
      }
    });
  });

  it('reads a list that is larger than one reply beside other commands, with a pool of one', async () => {
    const board = mongodbStore({ database: (await open(1)).client.db('large') }).board!;
    for (const id of 'abc') await board.post({ id, text: id.repeat(6e6), keepForMs: 600_000 }, 60_000);
    const [notes] = await Promise.all([
      board.read(30_000),
      ...[...'xyz'].map((id) => board.post({ id, text: id, keepForMs: 600_000 }, 30_000)),
    ]);
    expect(notes.filter(({ text }) => text.length === 6e6)).toHaveLength(3);
  });

  it('commits twice as many transactions as its pool has connections, each at the first attempt', async () => {
    const bank = await open(4);
    const ids = await Promise.all(Array.from({ length: 8 }, newAccount));
    const leases = await Promise.all(ids.map((one) => bank.locks.acquire(`account:${one}`)));
    opened.atEnd(() => Promise.all(leases.map((lease) => lease.release())));
    const [entered, isFull] = [new Set<string>(), deferred()];
    const book = async (one: string, session: ClientSession) => {
      await bank.add(one, 1, session);
      if (entered.add(one).size === 4) isFull.resolve();
      await isFull.promise;
    };
    await Promise.all(
      ids.map((one, i) => bank.db.transaction((session) => book(one, session), { leases: [leases[i]!] })),
    );
    expect(await Promise.all(ids.map(other.balanceOf))).toEqual(ids.map(() => 1));
    expect([bank.commands.count('abortTransaction'), await listedSessions()]).toEqual([0, 0]);
  });
});

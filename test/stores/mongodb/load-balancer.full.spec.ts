import type { ClientSession } from 'mongodb';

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
    // A router's first transaction on a collection may fail, because it has not loaded its chunks.
    for (const { server } of cluster.routers) {
      const bank = await openBank(server.url);
      await bank.accounts.countDocuments().finally(() => bank.close());
    }
  });
  afterAll(async () => {
    await other.close();
    await cluster.stop();
  });
  beforeEach(async () => {
    balancer = opened.server(await startRouterProxies(cluster, 'a load balancer'));
    id = await newAccount();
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
  });
});

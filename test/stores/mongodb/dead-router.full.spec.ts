import type { ClientSession } from 'mongodb';

import { Opened } from '../../support/opened.js';
import { inRotation } from '../../support/rotation.js';
import { describeWithServers, type MongoCluster, startMongoCluster } from '../../support/servers/index.js';
import { type Bank, commandsOf, openBank } from './bank.js';
import { type RouterProxies, ROUTES, startRouterProxies } from './router-proxies.js';

const COMMANDS = [
  ['the acquisition', /findAndModify.*lock_lease/s],
  ['the fence write', /findAndModify.*lock_fence/s],
  ['the listing of the session', /update.*lock_session/s],
  ['the check of the fence', /lock_fence.*startTransaction/s],
  ['the claim of the marker', /findAndModify.*idempotency_marker/s],
  ['the first write', /update.*accounts/s],
  ['a later read', /find.*accounts.*balance/s],
  ['the result of the marker', /update.*idempotency_marker.*autocommit/s],
  ['the commit', /commitTransaction/],
  ['the abort', /abortTransaction/],
  ['the removal of the session', /delete.*lock_session/s],
  ['the release', /update.*lock_lease/s],
] as const;
/** The first call fails in these cases, so that the retry needs the lock and a transaction. */
const AFTER_FAILURE: readonly string[] = ['the abort', 'the release'];
const DEATHS = COMMANDS.flatMap(([name, command]) =>
  (['request', 'reply'] as const).map((lost) => ({ name, command, lost })),
);
/** So the driver learns of a death only from a command, and of a restart not at all. */
const RARE_HEARTBEATS = '&serverMonitoringMode=poll&heartbeatFrequencyMS=600000';

const tryAgain = () => Promise.reject(new Error('Try again'));

describeWithServers(['mongodb'], 'a router of MongoDB', () => {
  const opened = new Opened();
  let cluster: MongoCluster;
  let proxies: RouterProxies;
  let bank: Bank;
  let [id, serial] = ['', 0];

  const increase = (session?: ClientSession) =>
    bank.accounts.updateOne({ _id: id }, { $inc: { balance: 1 } }, { session });

  /** The fence is on the first shard, and the account on the second. */
  const book = (afterWrite: () => unknown = String) =>
    bank.calls.runOnce(`book:${id}`, { waitMs: 5_000 }, ({ transaction }) =>
      bank.locks.withLock(`account:${id}`, { waitMs: 5_000 }, () =>
        transaction('book', async (session: ClientSession) => {
          await increase(session);
          await afterWrite();
          await bank.accounts.findOne({ _id: id, balance: 1 }, { session });
        }),
      ),
    );

  async function expectRetryToBook(): Promise<void> {
    expect(await cluster.openTransactions()).toBe(0);
    await book();
    expect(await bank.balanceOf(id)).toBe(1);
  }

  beforeAll(async () => {
    cluster = await startMongoCluster();
    await cluster.shard('accounts', 'm');
  });
  afterAll(() => cluster.stop());
  afterEach(async () => {
    for (const router of cluster.routers) if (!router.server.pid) await cluster.restart(router);
    await cluster.admin({ killAllSessions: [] });
  });

  describe.each(ROUTES)('that is reached through %s', (route) => {
    beforeEach(async () => {
      proxies = opened.server(await startRouterProxies(cluster, route));
      bank = await openBank(proxies.url + RARE_HEARTBEATS, (serial += 1) % 4 < 2 ? 'the driver' : 'Mongoose');
      opened.atEnd(() => bank.close());
      id = await bank.create(`z${serial}`);
    });

    it.each(inRotation(DEATHS, 8, route))(
      'dies with the $lost of $name, and the first retry books once',
      async ({ name, command, lost }) => {
        const death = proxies.killRouterAt(command, lost);
        await book(() => AFTER_FAILURE.includes(name) && Promise.reject(new Error('declined'))).catch(String);
        await death;
        await book();
        expect([await bank.balanceOf(id), await cluster.openTransactions()]).toEqual([1, 0]);
      },
    );

    it('dies, and the work swallows the error', async () => {
      const death = proxies.killRouterAt(/find.*accounts/s, 'request');
      const call = bank.transact(id, (session) =>
        increase(session).then(() => bank.load(id, session).catch(() => death)),
      );
      await expect(call).rejects.toThrow('rolled this transaction back');
      await expectRetryToBook();
    });

    it.each([
      ['a command', (session: ClientSession) => increase(session).catch(tryAgain), 'Try again'],
      ['the commit', () => undefined, 'rolled this transaction back'],
    ])('restarts before %s, while the work waits for another service', async (_, next, message) => {
      const call = bank.transact(id, async (session) => {
        await increase(session);
        for (const { server } of cluster.routers) await server.kill();
        for (const router of cluster.routers) await cluster.restart(router);
        await next(session);
      });
      await expect(call).rejects.toThrow(message);
      await expectRetryToBook();
    });

    it('gets no killSessions after a business error, a duplicate key or a conflict', async () => {
      const commands = commandsOf(bank);
      const conflict = (session: ClientSession) =>
        bank
          .load(id, session)
          .then(() => increase())
          .then(() => increase(session));
      const works = [
        [(session: ClientSession) => increase(session).then(() => Promise.reject(new Error('no'))), 'no'],
        [(session: ClientSession) => bank.accounts.insertOne({ _id: id, balance: 0 }, { session }), 'E11000'],
        [conflict, 'Write conflict'],
        [(session: ClientSession) => conflict(session).catch(tryAgain), 'Try again'],
      ] as const;
      for (const [work, message] of [...works, ...works])
        await expect(bank.transact<unknown>(id, work)).rejects.toThrow(message);
      // They conflict with each other as they begin.
      await bank.locks.withLock(`account:${id}`, () =>
        Promise.allSettled([1, 2, 3, 4].map(() => bank.db.transaction(works[0][0]))),
      );
      expect([commands.count('killSessions'), await cluster.openTransactions()]).toEqual([0, 0]);
    });
  });
});

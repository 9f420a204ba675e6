import { hasCode, type LockError } from 'nestjs-distributed-lock';

import { eventually } from '../../support/eventually.js';
import { expectTakenAfterOutage } from '../../support/expect-taken.js';
import { Opened } from '../../support/opened.js';
import { SectionHistory } from '../../support/section-history.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../support/servers/index.js';
import { type Bank, LAYERS, openBank } from './bank.js';

describeWithServers(
  ['mongodb'],
  'three members of MongoDB, with a login and a URL that asks for unsafe settings',
  () => {
    const opened = new Opened();
    let set: MongoReplicaSet;
    let banks: Bank[];

    beforeAll(async () => {
      set = await startMongoReplicaSet({ size: 3, login: true });
      const url = `${set.url}&w=1&readPreference=secondaryPreferred`;
      banks = await Promise.all(LAYERS.map((layer) => openBank(url, layer)));
    });
    afterAll(async () => {
      await Promise.all(banks.map((bank) => bank.close()));
      await set.stop();
    });

    const stepDown = () => eventually(() => set.admin({ replSetStepDown: 2, secondaryCatchUpPeriodSecs: 1 }));
    const kill = async () => (await set.primary()).kill();

    it('keep one owner, rising tokens and true outcomes across step-downs and a killed primary', async () => {
      const [first, second] = banks as [Bank, Bank];
      const [history, done] = [new SectionHistory(), new AbortController()];
      const counts = { committed: 0, failed: 0, unknown: 0 };
      let fault: (() => Promise<unknown>) | undefined;
      await first.accounts.insertOne({ _id: '1', balance: 0 }, { writeConcern: { w: 3 } });
      const held = await first.locks.acquire('held');

      const deposit = (bank: Bank) =>
        bank.locks.withLock('account:1', { ttlMs: 30_000 }, async ({ token, signal }) => {
          const leave = history.enter(token);
          const transaction = bank.db.transaction(async (session) => {
            await bank.add('1', 1, session);
            const strike = fault;
            fault = undefined;
            await strike?.();
          });
          const outcome = await transaction.then(
            () => 'committed' as const,
            (error: LockError) => (error.outcome === 'unknown' ? 'unknown' : 'failed'),
          );
          counts[outcome] += 1;
          leave();
          signal.throwIfAborted();
        });
      const workers = banks.map(async (bank) => {
        while (!done.signal.aborted)
          await deposit(bank).catch((error: unknown) => {
            if (!hasCode(error, 'STORE_UNAVAILABLE')) throw error;
          });
      });
      const stop = () => {
        done.abort();
        return Promise.all(workers);
      };
      opened.atEnd(stop);

      await history.grownBy(10);
      await stepDown(); // wherever the owners are
      await history.grownBy(10);
      for (fault of [stepDown, kill]) await history.grownBy(10); // inside a transaction
      await stop();

      expect(history.faults()).toEqual([]);
      expect(counts.unknown).toBe(0);
      expect(counts.failed).toBeGreaterThanOrEqual(2);
      expect((await first.transact('1', (session) => first.load('1', session))).balance).toBe(
        counts.committed,
      );
      await expectTakenAfterOutage(second.locks, 'held');
      expect(await held.release()).toBe('released');
    });

    it('grant no lock that only the primary has', async () => {
      const primary = await set.primary();
      const others = set.members.filter((member) => member !== primary && member.pid);
      for (const member of others) member.pause();
      opened.atEnd(() => Promise.resolve(others.map((member) => member.resume())));
      await expect(banks[0]!.locks.acquire('alone', { waitMs: 500, outageWaitMs: 0 })).rejects.toMatchObject({
        code: 'STORE_UNAVAILABLE',
      });
    });
  },
);

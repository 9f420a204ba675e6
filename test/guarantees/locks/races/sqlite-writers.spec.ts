import { setTimeout as pause } from 'node:timers/promises';

import type { DataSource } from 'typeorm';

import { typeormStore } from 'nestjs-distributed-lock/typeorm';

import { databases } from '../../../support/databases.js';
import { Invoice } from '../../../support/invoices.js';
import { seed, withOwners, type Owner } from '../../../support/owners.js';

const COMMAND_TIMEOUT_MS = 5_000;

const transactionOf = (dataSource: DataSource) => dataSource.transaction(() => pause(1));

const TRAFFIC: Record<string, (dataSource: DataSource) => Promise<unknown>> = {
  'a loop of transactions': transactionOf,
  'a queue of transactions': (dataSource) => Promise.all([1, 2, 3].map(() => transactionOf(dataSource))),
  'a loop of rollbacks on a query runner': async (dataSource) => {
    const runner = dataSource.createQueryRunner();
    await runner.startTransaction();
    await pause(1);
    await runner.rollbackTransaction();
  },
};

describe.each(Object.entries(TRAFFIC))('On SQLite, %s', (_, send) => {
  const withOwner = (work: (owner: Owner) => Promise<void>) =>
    withOwners(
      () => databases.sqlite.start(),
      async (owners) => work(await owners.add()),
    );

  /** Each transaction begins as the last one ends, so every timer fires while one is open. */
  async function duringTraffic<T>({ dataSource }: Owner, work: () => Promise<T>): Promise<T> {
    let isOver = false;
    const traffic = (async () => {
      while (!isOver) await send(dataSource);
    })();
    try {
      await pause(5);
      return await work();
    } finally {
      isOver = true;
      await traffic;
    }
  }

  it.each(['first', 'later'])('does not starve the fences of the %s locks', (when) =>
    withOwner(async (owner) => {
      const ids = Array.from({ length: 30 }, (_, i) => `${i}`);
      await seed(owner, ...ids);
      if (when === 'later') await owner.locks.withLock('invoice:0', () => undefined);
      const read = (id: string) =>
        owner.locks.withLock(`invoice:${id}`, () => owner.repository(Invoice).findOneByOrFail({ id }));
      const invoices = await duringTraffic(owner, () => Promise.all(ids.map(read)));
      expect(invoices.map(({ id }) => id)).toEqual(ids);
    }),
  );

  it('does not starve the renewal of a lock in the same file', () =>
    withOwner(async (owner) => {
      const store = typeormStore({ dataSource: owner.dataSource });
      const claim = { key: 'report', ownerId: 'holder', ttlMs: 60_000 };
      try {
        await store.open?.();
        await store.tryAcquire(claim, COMMAND_TIMEOUT_MS);
        expect(await duringTraffic(owner, () => store.renew([claim], COMMAND_TIMEOUT_MS))).toEqual([
          'renewed',
        ]);
      } finally {
        await store.close();
      }
    }));
});

// Writes that a transactional call makes on another connection, or that come after its transaction.
import { randomUUID } from 'node:crypto';

import type { Attempt } from 'nestjs-distributed-lock';
import { managerOf } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { elsewhere } from '../../support/owners.js';
import { CommitFaults } from './commit-faults.js';
import { codeOf, type Replica, TransactionalPlace, write } from './transactional-place.js';

describeOnDatabases(['postgres'], 'A transactional call', (start) => {
  const faults = new CommitFaults();
  let place: TransactionalPlace;
  let replica: Replica;
  let key: string;

  beforeAll(async () => {
    place = await TransactionalPlace.on(await start());
    replica = await place.replica({}, faults.prepare);
  });
  beforeEach(() => void (key = randomUUID()));
  afterAll(() => place.stop());

  const run = (work: (attempt: Attempt) => unknown) =>
    codeOf(replica.service.runOnce(key, { transactional: true }, work));

  it('may not update a row on another connection', async () => {
    await write(place.plain, key, 'open');

    const outcome = await run(() =>
      replica.dataSource.query(`UPDATE effect SET mark = 'paid' WHERE k = '${key}'`),
    );

    expect([outcome, await place.effectsOf(key)]).toEqual(['OUTSIDE_TRANSACTION', ['open']]);
  });

  it('lets a nested call with a record of its own write on another connection', async () => {
    const outcome = await run(() =>
      replica.service.runOnce(`mail ${key}`, {}, () =>
        write(replica.dataSource, key, 'mail').then(() => 'sent'),
      ),
    );

    expect([outcome, await place.effectsOf(key)]).toEqual(['resolved: "sent"', ['mail']]);
  });

  it("loses a listener's insert with its own writes if its COMMIT fails", async () => {
    let listener: Promise<string> | undefined;
    faults.loseNextCommit();

    const outcome = await run(() => void (listener = codeOf(write(replica.dataSource, key, 'audit'))));

    expect([outcome, await listener, await place.effectsOf(key)]).toEqual([
      'ECONNRESET',
      'OUTSIDE_TRANSACTION',
      [],
    ]);
  });

  it('rejects a write through its manager after its ROLLBACK, also from a queue without its context', async () => {
    const queued: (() => Promise<void>)[] = [];
    const outcomes: string[] = [];
    replica.dataSource.subscribers.push({
      async afterTransactionRollback() {
        for (const task of queued.splice(0)) outcomes.push(await codeOf(elsewhere(task)));
      },
    });

    await run((attempt) => {
      const manager = managerOf(attempt);
      queued.push(() => write(manager, key, 'late'));
      throw new Error('declined');
    });

    expect([outcomes, await place.effectsOf(key)]).toEqual([['OUTSIDE_TRANSACTION'], []]);
  });
});

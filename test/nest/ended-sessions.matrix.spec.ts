import { Logger } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { fencedTransaction, guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { warningsIn } from '../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnDatabases } from '../support/databases.js';
import { eventually } from '../support/eventually.js';
import { Invoice } from '../support/invoices.js';
import { Owners } from '../support/owners.js';

describeOnDatabases(['postgres'], 'the log of an application', (start) => {
  let owners: Owners;
  let app: TestingModule;
  let warn: jest.SpyInstance;

  beforeAll(async () => (owners = await Owners.on(await start())));
  beforeEach(() => void (warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation()));
  afterEach(async () => {
    await app.close();
    warn.mockRestore();
  });
  afterAll(() => owners.stop());

  async function boot(idleLimitMs?: number) {
    const { dataSource } = await owners.add({ plain: true });
    app = await Test.createTestingModule({
      imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
    }).compile();
    const locks = (await app.init()).get(LockService);
    guardDataSource(dataSource, locks, { idleLimitMs });
    return { dataSource, locks };
  }

  it('names the lock of a transaction that its idle limit has ended', async () => {
    const { dataSource, locks } = await boot(1_000);
    const idle = () =>
      fencedTransaction(
        async (manager) => {
          await manager.insert(Invoice, { id: '1' });
          await new Promise(() => undefined);
        },
        { dataSource },
      );
    await expect(locks.withLock('invoice:1', idle)).rejects.toMatchObject({ name: 'SessionEndedError' });
    await eventually(() =>
      expect(warningsIn(warn, 'SESSION_IDLE')).toEqual([expect.stringMatching(/"invoice:1".*1000 ms/)]),
    );
  });

  it('names the stale owner whose session it has terminated', async () => {
    const stale = await owners.add();
    const lease = await owners.hold(stale, 'invoice:2');
    const runner = stale.dataSource.createQueryRunner();
    await lease.run(async () => {
      await runner.startTransaction();
      await runner.manager.insert(Invoice, { id: '2' });
    });
    // The new store has no lock yet, as if the lease had expired.
    const { locks } = await boot();
    await locks.withLock('invoice:2', { waitMs: 60_000 }, () => undefined);
    await runner.release();
    // The termination is confirmed on another connection, possibly after the call that it has unblocked.
    await eventually(() =>
      expect(warningsIn(warn, 'SESSION_TERMINATED')).toEqual([
        expect.stringContaining(`"invoice:2" with token ${lease.token}`),
      ]),
    );
  });
});

import { setTimeout as sleep } from 'node:timers/promises';

import { describeOnDatabases } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import { elsewhere, Owners, seed, type Owner } from '../../support/owners.js';

const POOL_SIZE = 2;
/** Longer than the guard waits before it diagnoses a pool deadlock. */
const HOLD_MS = 700;

describeOnDatabases(['postgres'], 'Jobs that start in one Promise.all()', (start) => {
  let owners: Owners;
  let owner: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add({ readBeforeLock: 'refuse' }, { poolSize: POOL_SIZE });
    await seed(owner, '1', '2');
  });
  afterAll(() => owners.stop());

  async function inTransaction(work: () => Promise<unknown>) {
    const runner = owner.dataSource.createQueryRunner();
    try {
      await runner.startTransaction();
      await work();
      await runner.commitTransaction();
    } finally {
      await runner.release();
    }
  }
  const slow = () => inTransaction(() => sleep(HOLD_MS));
  const query = () => owner.dataSource.query('SELECT 1');
  const outcomesOf = (...jobs: (() => Promise<unknown>)[]) =>
    elsewhere(async () => {
      await sleep(0); // a context of its own
      return Promise.all(
        jobs.map((job) =>
          job().then(
            () => 'ok',
            (error) => error.code,
          ),
        ),
      );
    });

  it('queue their transactions for the pool', async () => {
    expect(await outcomesOf(slow, slow, slow, slow)).toEqual(['ok', 'ok', 'ok', 'ok']);
  });

  it('queue their statements for the pool, beside the transactions of other jobs', async () => {
    const twice = () => query().then(query);
    expect(await outcomesOf(slow, twice, slow, twice)).toEqual(['ok', 'ok', 'ok', 'ok']);
  });

  it('are still rescued from a real pool deadlock', async () => {
    const needsTwo = () => inTransaction(query);
    expect((await outcomesOf(needsTwo, needsTwo)).sort()).toEqual(['OUTSIDE_TRANSACTION', 'ok']);
  });

  const read = (id: string) => owner.repository(Invoice).findOneByOrFail({ id });
  const write = (paid: number) =>
    owner.locks.withLock('invoice:1', () => owner.repository(Invoice).update({ id: '1' }, { paid }));

  it('may write a row that another job has read', async () => {
    const report = () => read('1');
    const afterOwnRead = async () => {
      await read('2');
      await sleep(50);
      await write(6);
    };
    expect(await outcomesOf(report, afterOwnRead)).toEqual(['ok', 'ok']);
  });

  it('may write a row that another job read while they waited for the lock', async () => {
    const holder = await elsewhere(() => owners.hold(owner, 'invoice:1'));
    const report = () => read('1').then(() => holder.release());
    expect(await outcomesOf(report, () => write(5))).toEqual(['ok', 'ok']);
  });

  it('may not write a value of their own earlier read', async () => {
    const stale = async () => write((await read('1')).paid + 1);
    expect(await outcomesOf(stale)).toEqual(['UNFENCED_WRITE']);
  });
});

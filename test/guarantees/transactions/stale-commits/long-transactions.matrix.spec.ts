// What a transaction remembers about its fences, across many statements, savepoints and tokens of several origins.
import type { EntityManager } from 'typeorm';

import { withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Invoice, Label } from '../../../support/invoices.js';
import { type Owner, type Owners, seed } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { useTwoOwners } from '../../../support/two-owners.js';

describeOnDatabases(['postgres'], 'A long transaction', (start) => {
  let owners: Owners;
  let first: Owner;
  let second: Owner;
  let id: string;
  useTwoOwners(start, (fixture) => ({ owners, first, second, id } = fixture));

  beforeAll(() =>
    first.dataSource.query(
      "CREATE FUNCTION add_label(text) RETURNS void LANGUAGE sql AS 'INSERT INTO label VALUES ($1)'",
    ),
  );

  const matchNothing = (manager: EntityManager) =>
    manager.update(Invoice, { id, status: 'NONE' }, { paid: 1 });

  it.each([
    ['SELECT add_label($1)', 'FENCED_OUT'],
    ['SELECT $1::text', 'committed'],
  ])('of a stale owner, with %s before 150 reads, ends as %s', async (sql, expected) => {
    const lease = await owners.hold(first, `invoice:${id}`);
    await owners.takeOver(lease, second);
    const work = async (manager: EntityManager) => {
      await matchNothing(manager);
      await manager.query(sql, [id]);
      for (let read = 0; read < 150; read++) await manager.query('SELECT 1');
      return 'committed';
    };
    expect(await lease.run(() => first.dataSource.transaction(work)).catch(({ code }) => code)).toBe(
      expected,
    );
    expect(await second.repository(Label).existsBy({ name: id })).toBe(false);
  });

  it('does not pin a fence again that it has pinned before a savepoint that is rolled back', async () => {
    const sent = new SentStatements();
    const { dataSource, locks } = await owners.add({}, { logger: sent });
    await locks.withLock(`invoice:${id}`, () =>
      dataSource.transaction(async (manager) => {
        await manager.update(Invoice, { id }, { paid: 1 });
        await matchNothing(manager);
        await manager.transaction(() => Promise.reject(new Error('undo'))).catch(() => undefined);
        sent.take();
      }),
    );
    expect(sent.take()).toEqual(['COMMIT']);
  });

  it.each([
    ['current', 'committed', 2],
    ['stale', 'FENCED_OUT', 0],
  ])(
    'that takes a lock, and writes its row and that of a %s received token, ends as %s',
    async (kind, expected, count) => {
      const other = `${id}-received`;
      await seed(first, other);
      const lease = await owners.hold(second, `invoice:${other}`);
      if (kind === 'stale') await owners.takeOver(lease, first);
      const outcome = await withExpectedLockToken({ [lease.key]: lease.token }, () =>
        first.dataSource.transaction((manager) =>
          first.locks.withLock(`invoice:${id}`, () => manager.update(Invoice, [id, other], { paid: 1 })),
        ),
      ).then(
        () => 'committed',
        ({ code }) => code,
      );
      expect([outcome, await second.repository(Invoice).countBy({ paid: 1 })]).toEqual([expected, count]);
    },
  );
});

// With rotating credentials, the login user often switches to the role that owns the tables. That role may neither
// see nor signal the sessions of the login user.
import { randomUUID } from 'node:crypto';

import { postgresAdvisoryStore } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { Invoice } from '../../../support/invoices.js';
import { Owners, seed, type Owner } from '../../../support/owners.js';

describeOnDatabases(['postgres'], 'A login user that switches its role', (start) => {
  const role = `owner_${randomUUID().slice(0, 8)}`;
  const login = `${role}_login`;
  let owners: Owners;
  let admin: Owner;
  let url: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    admin = await owners.add({ plain: true });
    // With NOINHERIT, the login user itself may not even read the fence table.
    await admin.dataSource.query(`
      CREATE ROLE ${role}; CREATE ROLE ${login} LOGIN NOINHERIT IN ROLE ${role}; ALTER ROLE ${login} SET role = ${role};
      GRANT ALL ON ALL TABLES IN SCHEMA public TO ${role}; GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO ${role}`);
    url = Object.assign(new URL(owners.database.place), { username: login }).href;
    await seed(admin, 'waiting', 'marked', 'unmarked');
  });
  afterAll(async () => {
    await admin.dataSource.query(`DROP OWNED BY ${role}; DROP ROLE ${login}, ${role}`);
    await owners.stop();
  });

  it('cancels a write that waits beyond its lock', async () => {
    const owner = await owners.add({}, { url });
    await owner.locks.withLock('invoice:self-test', () => undefined);
    await admin.dataSource.transaction(async (report) => {
      await report.query("SELECT FROM invoice WHERE id = 'waiting' FOR UPDATE");
      let outcome: unknown;
      const pay = () =>
        owner
          .repository(Invoice)
          .update({ id: 'waiting' }, { paid: 1 })
          .catch((error: unknown) => (outcome = error));
      void owner.locks.withLock('invoice:waiting', { maxHoldMs: 1_000 }, pay).catch(() => undefined);
      await until('the write has failed', () => outcome !== undefined);
      expect(outcome).toMatchObject({ code: 'LEASE_LOST' });
    });
  });

  it.each([
    ['marked', {}],
    ['unmarked', { idleLimitMs: false }],
  ] as const)('terminates the %s session of a stale owner', async (id, options) => {
    const [stale, next] = [await owners.add(options, { url }), await owners.add({ idleLimitMs: 1 }, { url })];
    const [written, resume] = [deferred(), deferred()];
    const lease = await owners.hold(stale, `invoice:${id}`);
    const frozen = lease.run(() =>
      stale.dataSource.transaction(async (manager) => {
        await manager.update(Invoice, { id }, { paid: 1 });
        written.resolve();
        await resume.promise;
      }),
    );
    const outcome = frozen.then(
      () => 'committed',
      () => 'terminated',
    );
    await written.promise;
    const successor = await owners.takeOver(lease, next).finally(() => resume.resolve());

    expect([successor.token > lease.token, await outcome]).toEqual([true, 'terminated']);
  });

  it('takes the advisory lock of a frozen process', async () => {
    const store = () => postgresAdvisoryStore({ dataSource: owners.database.source({ url }) });
    const [frozen, next] = [store(), store()];
    const claim = { key: 'report', ownerId: 'frozen', ttlMs: 120_000 };
    try {
      await frozen.tryAcquire(claim, 30_000);
      await admin.dataSource.query("UPDATE lock_lease SET expires_at = now() - interval '1 hour'");
      const pids = () => admin.dataSource.query("SELECT pid FROM pg_locks WHERE locktype = 'advisory'");
      const before: unknown = await pids();
      const take = () => next.tryAcquire({ ...claim, ownerId: 'next' }, 30_000);
      await until('the lock is granted', async () => (await take()).kind === 'granted');

      expect(await pids()).not.toEqual(before);
    } finally {
      await Promise.all([frozen.close(), next.close()]);
    }
  });
});

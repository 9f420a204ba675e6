import { guardDataSource, unfenced } from 'nestjs-distributed-lock/typeorm';

import { LockService, memoryStore, type Lease } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { elsewhere, Owners, withOwners, type Owner } from '../../support/owners.js';
import { useTwoOwners } from '../../support/two-owners.js';
import { advanceUntilSettled } from '../../support/clocks.js';

describeOnEachDatabase('The fence', (start, dialect) => {
  /** MySQL's usual collations do not. */
  const isCaseSensitive = dialect !== 'mysql';
  let owners: Owners, owner: Owner, other: Owner, id: string;
  useTwoOwners(start, (fixture) => ({ owners, first: owner, second: other, id } = fixture));

  const rowOf = async (key: string): Promise<unknown> => {
    const rows = await owner.dataSource.query<Record<string, unknown>[]>('SELECT * FROM lock_fence');
    const row = rows.find((each) => String(each['key']) === key);
    if (!row) return undefined;
    const { store_id: store, owner_id: ownerId, token } = row;
    return { key, token: Number(token), owner_id: String(ownerId), store_id: String(store) };
  };
  const here = (): string => `${owner.dataSource.driver.escape('key')} = 'invoice:${id}'`;
  const lift = (token: number, storeId = 'memory:default'): Promise<unknown> =>
    owner.dataSource.query(`UPDATE lock_fence SET token = ${token}, store_id = '${storeId}' WHERE ${here()}`);

  it('stores the token and the owner before the body begins, and emits an event', async () => {
    owner.events.length = 0;
    await owner.locks.withLock(`invoice:${id}`, async ({ key, token, ownerId, storeId, template, store }) => {
      expect(await rowOf(key)).toEqual({ key, token, owner_id: ownerId, store_id: storeId });
      expect(owner.events).toContainEqual({ type: 'fence-raised', key, template, store, token });
    });
  });

  it('stays after the release, and rises with each owner', async () => {
    const tokens: number[] = [];
    for (const each of [owner, other, owner])
      await each.locks.withLock(`invoice:${id}`, ({ token }) => void tokens.push(token));
    expect(await rowOf(`invoice:${id}`)).toMatchObject({ token: tokens[2] });
    expect([...tokens].sort((a, b) => a - b)).toEqual(tokens);
  });

  it('stores nothing for keys that protect no row here', async () => {
    await owner.locks.withLock('nightly-report', async () => undefined);
    await owner.locks.withLock('invoice:a:b', async () => undefined);
    expect(await rowOf('nightly-report')).toBeUndefined();
    expect(await rowOf('invoice:a:b')).toBeUndefined();
  });

  it('rejects an owner with a lower token: the body does not run, and the lock is released', async () => {
    await owner.locks.withLock(`invoice:${id}`, async () => undefined);
    await lift(2 ** 53 - 1);
    let entered = false;
    const call = owner.locks.withLock(`invoice:${id}`, async () => void (entered = true));
    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT', key: `invoice:${id}` });
    expect(entered).toBe(false);
    expect(await rowOf(`invoice:${id}`)).toMatchObject({ token: 2 ** 53 - 1 });
    expect(owner.locks.busy).toBe(false);
    const next = await owners.store.tryAcquire({ key: `invoice:${id}`, ownerId: 'ff', ttlMs: 10 }, 100);
    expect(next.kind).toBe('granted');
  });

  it('rejects another owner with the same token', async () => {
    const lease = await owners.hold(owner, `invoice:${id}`);
    await owner.dataSource.query(`UPDATE lock_fence SET owner_id = 'another' WHERE ${here()}`);
    const write = lease.run(() => owner.repository(Invoice).update({ id }, { paid: 1 }));
    await expect(write).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await lease.release();
  });

  it('is not taken over by a second owner of the same token', async () => {
    const first = await owner.locks.withLock(`invoice:${id}`, ({ ownerId }) => ownerId);
    const second = await owners.add({ fenceOnAcquire: false });
    const lease = await owners.hold(second, `invoice:${id}`);
    await lift(lease.token);
    const write = lease.run(() => second.repository(Invoice).update({ id }, { paid: 1 }));
    await expect(write).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await rowOf(lease.key)).toMatchObject({ owner_id: first });
    await lease.release();
  });

  it('does not switch to another store implicitly: the error names both stores and the migration steps', async () => {
    await owner.locks.withLock(`invoice:${id}`, async () => undefined);
    await lift(1, 'redis:default');
    const call = owner.locks.withLock(`invoice:${id}`, async () => undefined);
    await expect(call).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      outcome: 'not-started',
      message: expect.stringMatching(/"memory:default".*"redis:default".*#move-to-another-store/s) as string,
    });
  });

  it('takes keys of every kind: long ones, other alphabets, quotes, colons and backslashes', async () => {
    const ids = [
      `it's "quoted" \\ back`,
      'Ωμέγα/請求書 №1',
      'a:b?$1 :name',
      'x'.repeat(700),
      "';--",
      '%41',
      'A',
      ...(isCaseSensitive ? ['a'] : []),
    ];
    await unfenced('rows', () => owner.repository(Invoice).insert(ids.map((each) => ({ id: each }))));
    for (const each of ids) {
      const key = `invoice:${encodeURIComponent(each).replace(/[!~*'()]/g, (c) => `%${c.charCodeAt(0).toString(16).toUpperCase()}`)}`;
      await owner.locks.withLock(key, async () => {
        const invoice = await owner.repository(Invoice).findOneByOrFail({ id: each });
        await owner.repository(Invoice).save(Object.assign(invoice, { status: 'SETTLED' }));
        await owner.repository(Invoice).update({ id: each }, { paid: 1 });
      });
    }
    expect(await owner.repository(Invoice).countBy({ status: 'SETTLED', paid: 1 })).toBe(ids.length);
  });

  it('keeps keys that differ in case apart, whatever the collation of its column', async () => {
    const ids = ['case-A', ...(isCaseSensitive ? ['case-a'] : [])];
    await unfenced('rows', () => owner.repository(Invoice).insert(ids.map((each) => ({ id: each }))));
    await owner.locks.withLock('invoice:case-a', async () => {
      const wrong = owner.repository(Invoice).update({ id: 'case-A' }, { paid: 1 });
      await expect(wrong).rejects.toMatchObject({ code: 'FENCED_OUT' });
      const right = owner.repository(Invoice).update({ id: 'case-a' }, { paid: 1 });
      const outcome = await right.then(
        () => 'written',
        (error: { code?: string }) => error.code,
      );
      expect(outcome).toBe(isCaseSensitive ? 'written' : 'FENCED_OUT'); // a collation that ignores case finds case-A
    });
  });

  describe('that waits until its database is used', () => {
    const FIRST_USES: Readonly<Record<string, (by: Owner) => Promise<unknown>>> = {
      'find()': (by) => by.repository(Invoice).findOneByOrFail({ id }),
      'a query builder': (by) => by.repository(Invoice).createQueryBuilder().getMany(),
      'a query in SQL': (by) => by.dataSource.query('SELECT * FROM invoice'),
      'a transaction': (by) => by.dataSource.transaction((manager) => manager.findBy(Invoice, { id })),
      'save()': (by) => by.repository(Invoice).save({ id, status: 'SEEN' }),
      'update()': (by) => by.repository(Invoice).update({ id }, { status: 'SEEN' }),
      'insert()': (by) => by.repository(InvoiceLine).insert({ invoice: { id }, text: 'new' }),
    };
    let late: Owner;
    let old: Owner;
    let stale: Lease;
    let current: Lease;

    beforeEach(async () => {
      old = await owners.add({ fenceOnAcquire: false });
      late = await owners.add({ fenceOnAcquire: false, readBeforeLock: 'refuse' });
      stale = await owners.hold(old, `invoice:${id}`);
      await stale.run(() => old.repository(Invoice).update({ id }, { paid: 1 }));
      current = await owners.takeOver(stale, late);
    });
    afterEach(async () => {
      for (const lease of [stale, current]) await lease.release();
      for (const each of [old, late]) await each.stop();
    });
    const payLate = (): Promise<unknown> =>
      stale.run(() => old.repository(Invoice).update({ id }, { paid: 2 }));

    it('is not queried before', async () => {
      expect(await rowOf(`invoice:${id}`)).toMatchObject({ token: stale.token });
      await payLate();
    });

    it.each(Object.keys(FIRST_USES))(
      'is up before %s: whoever reads that nothing was paid can rely on it',
      async (way) => {
        await current.run(async () => {
          await FIRST_USES[way]?.(late);
          await expect(payLate()).rejects.toMatchObject({ code: 'FENCED_OUT' });
        });
        expect(await owner.repository(Invoice).findOneByOrFail({ id })).toMatchObject({ paid: 1 });
      },
    );

    it('detects that another call read a row before', async () => {
      const row = await elsewhere(() => late.repository(Invoice).findOneByOrFail({ id }));
      await payLate();
      const save = current.run(() => late.repository(Invoice).save(Object.assign(row, { status: 'SEEN' })));
      await expect(save).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
      expect(await owner.repository(Invoice).findOneByOrFail({ id })).toMatchObject({ paid: 2 });
    });

    it('rejects the old owner already when it reads', async () => {
      await current.run(() => late.repository(Invoice).findBy({ id }));
      const next = await owners.add({ fenceOnAcquire: false });
      const reading = stale.run(() => next.repository(Invoice).findBy({ id }));
      await expect(reading).rejects.toMatchObject({ code: 'FENCED_OUT' });
    });
  });

  it('learns of a hold that is older than the guard of a DataSource', async () => {
    const locks = new LockService({ stores: { default: owners.store } });
    await locks.withLock(`invoice:${id}`, async (lease) => {
      const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
      guardDataSource(dataSource, locks);
      await dataSource.getRepository(Invoice).update({ id }, { paid: 1 });
      expect(await rowOf(`invoice:${id}`)).toMatchObject({ token: lease.token });
      await dataSource.destroy();
    });
    await locks.close();
  });

  it('is unavailable: the work does not start, and the lock is released within the timeout', async () => {
    const clock = new ManualClock();
    const timed = await owners.add({ clock });
    // The first lock also waits for the boot check, which has a longer timeout.
    await timed.locks.withLock(`invoice:${id}`, async () => undefined);
    const plain = await owners.add({ plain: true });
    const blocking = plain.dataSource.createQueryRunner();
    await blocking.query(dialect === 'sqlite' ? 'BEGIN IMMEDIATE' : 'BEGIN');
    await blocking.query(`UPDATE lock_fence SET token = token WHERE ${here()}`);
    const call = timed.locks.withLock(`invoice:${id}`, { ttlMs: 900 }, async () => undefined);
    await expect(advanceUntilSettled(clock, call)).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
    });
    expect(clock.monotonicMs()).toBeLessThan(900);
    expect(timed.locks.busy).toBe(false);
    await blocking.query('ROLLBACK');
    await blocking.release();
    expect(await owner.locks.withLock(`invoice:${id}`, async () => 'again')).toBe('again');
  });

  it('rises to the highest of many owners that come at once, and never falls', async () => {
    const tokens = await Promise.all(
      Array.from({ length: 30 }, (_, i) =>
        (i % 2 ? owner : other).locks.withLock(`invoice:${id}`, { waitMs: 60_000 }, async ({ token }) => {
          expect(await rowOf(`invoice:${id}`)).toMatchObject({ token });
          return token;
        }),
      ),
    );
    expect(await rowOf(`invoice:${id}`)).toMatchObject({ token: Math.max(...tokens) });
  });
});

describeOnEachDatabase('Without its table, the fence', (start) => {
  it('says at the first lock what to call', async () => {
    await withOwners(start, async (owners) => {
      const owner = await owners.add();
      await owner.dataSource.query('DROP TABLE lock_fence');
      const call = owner.locks.withLock('invoice:1', async () => undefined);
      await expect(call).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining('createLockTables(runner)') as string,
      });
      expect(owner.locks.busy).toBe(false);
    });
  });
});

describeOnEachDatabase('With tenants, the fence', (start) => {
  it("belongs to one tenant: another tenant's hold on the same key protects nothing here", async () => {
    await withOwners(start, async (owners) => {
      let tenant: string | undefined = 'red';
      const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
      const locks = new LockService({
        stores: { default: memoryStore() },
        namespace: 'app',
        tenant: () => tenant,
      });
      guardDataSource(dataSource, locks);
      await unfenced('rows', () => dataSource.getRepository(Invoice).insert({ id: '1' }));
      const update = (): Promise<unknown> =>
        dataSource.getRepository(Invoice).update({ id: '1' }, { paid: 1 });
      await locks.withLock('invoice:1', async () => {
        await update();
        tenant = 'blue';
        await expect(update()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
        tenant = undefined;
        await expect(update()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
        await locks.withLock('invoice:1', { tenant: null }, update);
      });
      const keys = await dataSource.query<{ key: unknown }[]>('SELECT * FROM lock_fence ORDER BY 1');
      expect(keys.map(({ key }) => String(key))).toEqual(['app:~:invoice:1', 'app:~red:invoice:1']);
      await locks.close();
      await dataSource.destroy();
    });
  });
});

import { LockService, type Lease, type LockStore } from 'nestjs-distributed-lock';
import { guardDataSource, withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';

import { setTimeout as pause } from 'node:timers/promises';

import { eventually } from '../../support/eventually.js';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { elsewhere, empty, Owners, seed, type Owner } from '../../support/owners.js';

const HALF_A_DAY_MICROS = 12 * 3_600_000_000;
const HOUR_MS = 3_600_000;
/** Each hundredth lock of a process checks whether a purge is due. */
const LOCKS = 100;
/** The `owner_id` of a floor has a third number until its purge has reached the end of the table. */
const FINISHED = /^\d+ \d+$/;

describeOnEachDatabase('Fence rows of keys that are no longer locked', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add();
  });
  beforeEach(async () => {
    await owner.dataSource.query('DELETE FROM lock_fence');
    await empty(owner);
  });
  afterAll(() => owners.stop());

  interface Fence {
    readonly key: string;
    readonly owner_id: string;
  }
  const fences = async (): Promise<Fence[]> => {
    const rows = await owner.dataSource.query<Fence[]>('SELECT * FROM lock_fence');
    return rows.map((row) => ({ key: String(row.key), owner_id: String(row.owner_id) }));
  };
  const keys = async (): Promise<string[]> => (await fences()).map(({ key }) => key);
  const floor = async (): Promise<Fence | undefined> =>
    (await fences()).find(({ key }) => key.startsWith('\\='));
  const forgetFloor = async (): Promise<unknown> =>
    owner.dataSource.query(`DELETE FROM lock_fence WHERE owner_id = '${(await floor())?.owner_id}'`);

  /** The purge of a new process, half a day after the last one. */
  const purge = async (sincePurgeMicros = HALF_A_DAY_MICROS): Promise<void> => {
    const before = await floor();
    const [next, since] = before?.owner_id.split(' ') ?? [];
    const earlier = before && `${next} ${Number(since) - sincePurgeMicros}`;
    if (before)
      await owner.dataSource.query(
        `UPDATE lock_fence SET owner_id = '${earlier}' WHERE owner_id = '${before.owner_id}'`,
      );
    await lockInNewProcess();
    await eventually(async () => {
      const after = (await floor())?.owner_id;
      expect(after).not.toBe(earlier);
      expect(after).toMatch(FINISHED);
    });
  };
  /** A guard that is two minutes old checks at its next lock whether a purge is due. */
  const lockInNewProcess = async (): Promise<void> => {
    const process = await owners.add({ plain: true });
    const startMs = performance.now() - 120_000;
    const now = jest.spyOn(performance, 'now').mockReturnValue(startMs);
    guardDataSource(process.dataSource, process.locks);
    now.mockRestore();
    await process.locks.withLock('invoice:busy', () => undefined);
  };
  const aDayPasses = async (): Promise<void> => {
    for (let i = 0; i < 3; i += 1) await purge();
  };
  const isGone = (key: string): Promise<void> =>
    eventually(async () => expect(await keys()).not.toContain(key));

  /** An owner that was stopped before its first write. Its successor has read the row, and has finished. */
  const stoppedOwner = async (): Promise<{ lease: Lease; write: () => Promise<unknown>; key: string }> => {
    const id = `${++lastId}`;
    await seed(owner, id);
    const late = await owners.add({ fenceOnAcquire: false });
    const lease = await owners.hold(late, `invoice:${id}`);
    const successor = await owners.takeOver(lease, owner);
    await elsewhere(() => successor.release());
    const write = (): Promise<unknown> =>
      lease.run(() => late.repository(Invoice).update({ id }, { paid: 1 }));
    return { lease, write, key: `invoice:${id}` };
  };

  it('are removed after a day, and those of the last hours stay', async () => {
    for (let id = 0; id < 20; id += 1) await owner.locks.withLock(`invoice:old-${id}`, () => undefined);
    await purge();
    await purge();
    for (let id = 0; id < 20; id += 1) await owner.locks.withLock(`invoice:new-${id}`, () => undefined);
    expect(await keys()).toHaveLength(42);
    await purge();
    await isGone('invoice:old-19');
    expect((await keys()).filter((key) => key.startsWith('invoice:old'))).toEqual([]);
    expect((await keys()).filter((key) => key.startsWith('invoice:new'))).toHaveLength(20);
  });

  it('are removed by the next process if a restart has ended their purge, and the floor stays', async () => {
    const old = await owner.locks.withLock('invoice:old', ({ token }) => token);
    await aDayPasses();
    const { owner_id: finished } = (await floor()) as Fence;
    const [{ store_id: storeId }] = await owner.dataSource.query(
      `SELECT store_id FROM lock_fence WHERE owner_id = '${finished}'`,
    );
    await owner.dataSource.query(
      `INSERT INTO lock_fence VALUES ('invoice:old', '${storeId}', ${old}, ''), ('invoice:new', '${storeId}', ${old + 1}, '')`,
    );
    await owner.dataSource.query(
      `UPDATE lock_fence SET owner_id = '${finished} ${old}' WHERE owner_id = '${finished}'`,
    );
    await lockInNewProcess();
    await eventually(async () => expect((await floor())?.owner_id).toBe(finished));
    expect((await keys()).filter((key) => /^invoice:(old|new)/.test(key))).toEqual(['invoice:new']);
  });

  it('leave no gap for a stale owner, who would write without the floor', async () => {
    const [late, control] = [await stoppedOwner(), await stoppedOwner()];
    await aDayPasses();
    await isGone(late.key);
    await isGone(control.key);
    await expect(late.write()).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await forgetFloor();
    await expect(control.write()).resolves.toMatchObject({ affected: 1 });
  });

  it('leave no gap for a stale token from another service, which would be accepted without the floor', async () => {
    const [late, control] = [await stoppedOwner(), await stoppedOwner()];
    await aDayPasses();
    await isGone(late.key);
    await isGone(control.key);
    const accept = async ({ key, lease: { token } }: typeof late): Promise<void> =>
      (await owners.add()).locks.acceptToken({ key, token });
    await expect(accept(late)).rejects.toMatchObject({ code: 'FENCED_OUT', statusCode: 409 });
    await forgetFloor();
    await expect(accept(control)).resolves.toBeUndefined();
  });

  it('are named as a cause when an old token without a successor is rejected', async () => {
    const id = `${++lastId}`;
    const key = `invoice:${id}`;
    await seed(owner, id);
    const token = await owner.locks.withLock(key, (lease) => lease.token);
    await aDayPasses();
    await isGone(key);
    const later = await owners.add();
    const invoices = later.repository(Invoice);
    const uses = [
      () => invoices.save({ id, paid: 1 }, { data: { expectedLockToken: token } }),
      () => withExpectedLockToken({ [key]: token }, () => invoices.update({ id }, { paid: 1 })),
      () => later.locks.acceptToken({ key, token }),
    ];
    for (const use of uses)
      await expect(use()).rejects.toMatchObject({
        code: 'FENCED_OUT',
        message: expect.stringContaining('old fences are purged'),
      });
    await expect(
      later.locks.withLock(key, () => invoices.update({ id }, { paid: 1 })),
    ).resolves.toMatchObject({ affected: 1 });
  });

  it('do not block a long-running owner that still has the lock and writes for the first time', async () => {
    const id = `${++lastId}`;
    await seed(owner, id);
    const lazyOwner = await owners.add({ fenceOnAcquire: false });
    const lease = await owners.hold(lazyOwner, `invoice:${id}`);
    await aDayPasses();
    const write = lease.run(() => lazyOwner.repository(Invoice).update({ id }, { paid: 1 }));
    await expect(write).resolves.toMatchObject({ affected: 1 });
    await lease.release();
  });

  it('stay at the next purge for a long-running owner that has begun to write', async () => {
    const [id, other] = [`${++lastId}`, `invoice:other-${++lastId}`];
    await seed(owner, id);
    const lazyOwner = await owners.add({ fenceOnAcquire: false });
    const lease = await owners.hold(lazyOwner, `invoice:${id}`);
    await purge();
    await owner.locks.withLock(other, () => undefined);
    await purge();
    await purge();
    const write = (paid: number): Promise<unknown> =>
      lease.run(() => lazyOwner.repository(Invoice).update({ id }, { paid }));
    await write(1);
    await purge();
    await isGone(other);
    await expect(write(2)).resolves.toMatchObject({ affected: 1 });
    await lease.release();
  });

  it('stay when the clock of the database was ahead at the last purge, so that their age is unknown', async () => {
    await owner.locks.withLock('invoice:of-this-minute', () => undefined);
    await purge();
    await purge();
    await purge(-HALF_A_DAY_MICROS - HOUR_MS * 1_000);
    await pause(1_000); // a purge would have finished by now
    expect(await keys()).toContain('invoice:of-this-minute');
  });

  it('have no floor for a store that increments the last token of a key, as Redlock does', async () => {
    const { store } = owners;
    const { minTtlMs, keepsReleasedKeys } = store;
    let lastToken = (Date.now() - 90 * 24 * HOUR_MS) * 1_000;
    const counting: LockStore = {
      ...{ kind: 'redlock', minTtlMs, keepsReleasedKeys },
      tryAcquire: async (claim, timeoutMs) => {
        const response = await store.tryAcquire(claim, timeoutMs);
        return response.kind === 'granted' ? { ...response, token: (lastToken += 1) } : response;
      },
      renew: (claims, timeoutMs) => store.renew(claims, timeoutMs),
      release: (request, timeoutMs) => store.release(request, timeoutMs),
      close: () => Promise.resolve(),
    };
    const now = Date.now() * 1_000;
    const prefix = dialect === 'mysql' ? '\\\\=' : '\\=';
    await owner.dataSource.query(
      `INSERT INTO lock_fence VALUES ('${prefix}redlock:default', 'redlock:default', ${now}, '${now} ${now}')`,
    );
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    const locks = new LockService({ stores: { default: counting } });
    guardDataSource(dataSource, locks, { fenceOnAcquire: false });
    const lease = await locks.acquire('invoice:in-use-for-months');
    await expect(locks.acceptToken(lease)).resolves.toBeUndefined();
    await lease.release();
    await locks.close(0);
    await dataSource.destroy();
  });

  it.each([
    ['a new kind with an order', { kind: 'custom', tokenOrder: 'log' }, 'FENCED_OUT'],
    ['a released kind without an order', { kind: 'etcd' }, 'FENCED_OUT'],
    ['a new kind without an order', { kind: 'custom' }, 'accepted'],
  ] as const)('have a floor if the order of tokens is known: %s', async (_, traits, outcome) => {
    const { store } = owners;
    const custom: LockStore = {
      ...{ ...traits, minTtlMs: store.minTtlMs, keepsReleasedKeys: store.keepsReleasedKeys },
      tryAcquire: (claim, timeoutMs) => store.tryAcquire(claim, timeoutMs),
      renew: (claims) => Promise.resolve(claims.map(() => 'lost')),
      release: (request, timeoutMs) => store.release(request, timeoutMs),
      close: () => Promise.resolve(),
    };
    const now = Date.now() * 1_000;
    const [storeId, ahead] = [`${traits.kind}:default`, now + HOUR_MS * 1_000];
    const prefix = dialect === 'mysql' ? '\\\\=' : '\\=';
    await owner.dataSource.query(
      `INSERT INTO lock_fence VALUES ('${prefix}${storeId}', '${storeId}', ${ahead}, '${ahead} ${now}')`,
    );
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    const locks = new LockService({ stores: { default: custom } });
    guardDataSource(dataSource, locks);
    // Both tokens are below the floor, their keys have no row, and the store confirms neither.
    const calls = [
      locks.withLock(`invoice:${++lastId}`, () => undefined),
      locks.acceptToken({ key: `invoice:${++lastId}`, token: 41 }),
    ];
    const outcomes = await Promise.all(
      calls.map((call) =>
        call.then(
          () => 'accepted',
          (error: { code?: string }) => error.code,
        ),
      ),
    );
    await locks.close(0);
    await dataSource.destroy();
    expect(outcomes).toEqual([outcome, outcome]);
  });

  it('stay while a hold without a limit lasts, also in services that receive its token', async () => {
    const hourly: (() => void)[] = [];
    const schedule = setTimeout;
    const timers = jest
      .spyOn(globalThis, 'setTimeout')
      .mockImplementation((work: () => void, delayMs?: number) => {
        if (delayMs === HOUR_MS) hourly.push(work);
        return schedule(delayMs === HOUR_MS ? () => undefined : work, delayMs);
      });
    try {
      const [own, forwarded, short] = ['own', 'handed', 'short'].map((name) => `invoice:${name}-${++lastId}`);
      await seed(owner, ...[own, forwarded, short].map((key) => String(key).slice('invoice:'.length)));
      const leader = await owners.add();
      const hold = (key: string, maxHoldMs?: number): Promise<Lease> =>
        elsewhere(() => leader.locks.acquire(key, { ttlMs: 120_000, maxHoldMs }));
      const leases = [
        await hold(String(own), Infinity),
        await hold(String(forwarded)),
        await hold(String(short)),
      ];
      await purge();
      await purge();
      const service = await owners.add();
      await service.locks.acceptToken(leases[1] as Lease);
      const spared = (): Promise<number> =>
        keys().then((all) => all.filter((key) => key.startsWith('\\~')).length);
      await eventually(async () => {
        for (const work of hourly.splice(0)) work();
        expect(await spared()).toBe(2);
      });
      await purge();
      await isGone(String(short));
      expect(await keys()).toEqual(expect.arrayContaining([own, forwarded]));
      for (const lease of leases) await lease.release();
    } finally {
      timers.mockRestore();
    }
  });

  it('are also purged where locks are rare: by the first lock that a process takes an hour after its start', async () => {
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    const locks = new LockService({ stores: { default: owners.store } });
    const clock = jest.spyOn(performance, 'now').mockReturnValue(performance.now() - HOUR_MS);
    guardDataSource(dataSource, locks);
    clock.mockRestore();
    await locks.withLock('invoice:rare', () => undefined);
    await eventually(async () => expect(await floor()).toBeDefined());
    await locks.close(0);
    await dataSource.destroy();
  });

  it('harm no other key after the clock of the lock store was briefly an hour ahead', async () => {
    const { store } = owners;
    const { kind, minTtlMs, keepsReleasedKeys } = store;
    const ahead: LockStore = {
      ...{ kind, minTtlMs, keepsReleasedKeys },
      tryAcquire: async (claim, timeoutMs) => {
        const response = await store.tryAcquire(claim, timeoutMs);
        return response.kind === 'granted'
          ? { ...response, token: response.token + HOUR_MS * 1_000 }
          : response;
      },
      renew: (claims, timeoutMs) => store.renew(claims, timeoutMs),
      release: (request, timeoutMs) => store.release(request, timeoutMs),
      close: () => Promise.resolve(),
    };
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    const locks = new LockService({ stores: { default: ahead } });
    guardDataSource(dataSource, locks);
    for (let i = 0; i < LOCKS; i += 1) await locks.withLock('invoice:then', () => undefined);
    await eventually(async () => expect(await floor()).toBeDefined());
    await locks.close(0);
    await dataSource.destroy();
    await aDayPasses();
    const [holder, service] = [await owners.add(), await owners.add({ fenceOnAcquire: false })];
    for (let i = 0; i < 20; i += 1) {
      const lease = await owners.hold(service, `invoice:since-${i}`);
      await holder.locks.acceptToken(lease); // the fence gets the token from another service first
      await lease.release();
    }
    const then = holder.locks.withLock('invoice:then', () => undefined);
    await expect(then).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });

  /** Locks and writes 25 keys whose fence rows can be purged, while `during` runs. */
  async function writeAll(during: () => Promise<unknown>): Promise<unknown[]> {
    const ids = Array.from({ length: 25 }, () => `${++lastId}`);
    await seed(owner, ...ids);
    for (const id of ids) await owner.locks.withLock(`invoice:${id}`, () => undefined);
    await purge();
    await purge();
    const done = during();
    const outcomes = await Promise.all(
      ids.map((id) =>
        elsewhere(() =>
          owner.locks.withLock(`invoice:${id}`, () => owner.repository(Invoice).update({ id }, { paid: 1 })),
        ).then(
          () => 'written',
          (error: { code?: string }) => error.code,
        ),
      ),
    );
    await done;
    return outcomes;
  }

  it('are removed while their keys are locked again, and every new owner can write', async () => {
    expect(new Set(await writeAll(purge))).toEqual(new Set(['written']));
  });

  if (dialect !== 'sqlite')
    it('shut out new owners if a plain DELETE removes them', async () => {
      const careless = async (): Promise<void> => {
        for (let i = 0; i < 50; i += 1)
          await owner.dataSource.query('DELETE FROM lock_fence').catch(() => undefined);
      };
      expect(await writeAll(careless)).toContain('FENCED_OUT');
    });
});

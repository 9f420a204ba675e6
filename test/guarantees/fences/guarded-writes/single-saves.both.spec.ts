// Which calls of save() omit their transaction, and that they reject stale owners. The differential tests compare their results with TypeORM's.
import type { EntitySubscriberInterface, SaveOptions } from 'typeorm';

import { IdempotencyService, type Lease, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import {
  type GuardOptions,
  installWriteTriggerSql,
  removeWriteTriggerSql,
} from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Label } from '../../../support/invoices.js';
import { Opened } from '../../../support/opened.js';
import { elsewhere, type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { startProxy, type TcpProxy } from '../../../support/servers/tcp-proxy.js';
import { type Base, Bill, ENTITIES, Versioned, WithAccessor, WithListener } from './single-saves-model.js';

const ONE = ['SELECT', 'UPDATE'];
const USUAL = ['SELECT', 'BEGIN', 'UPDATE', 'COMMIT'];
const INSERTED = ['SELECT', 'BEGIN', 'INSERT'];

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'save() of one fenced row', (start, dialect) => {
  const sent = new SentStatements();
  const opened = new Opened();
  let owners: Owners;
  let owner: Owner;
  let successor: Owner;
  let outsider: Owner;
  let lastId = 0;
  let id: string;

  beforeAll(async () => {
    owners = await Owners.on(await start(), ENTITIES);
    [owner, successor, outsider] = [await add(), await owners.add(), await owners.add({ plain: true })];
  });
  beforeEach(async () => {
    id = `bill-${++lastId}`;
    await outsider.dataSource.query(`INSERT INTO bill (id) VALUES ('${id}')`);
  });
  afterAll(() => owners.stop());

  const add = (options: GuardOptions = {}, source: object = {}): Promise<Owner> =>
    owners.add(options, { logger: sent, ...source });
  const locked = <T>(work: (lease: Lease) => Promise<T>, by = owner): Promise<T> =>
    by.locks.withLock(`bill:${id}`, { ttlMs: 120_000 }, work);
  const load = (by = owner): Promise<Bill> => by.repository(Bill).findOneByOrFail({ id });
  const save = (bill: Partial<Bill>, options?: SaveOptions, by = owner): Promise<unknown> =>
    by.repository(Bill).save(bill, options);

  async function storedToken(): Promise<number> {
    const found = await outsider
      .repository(Bill)
      .findOne({ where: { id }, select: { id: true, lockToken: true } });
    return Number(found?.lockToken);
  }

  /** The verbs of the statements that TypeORM sends for `work`, without those of the guard. */
  async function verbsOf(work: () => Promise<unknown>): Promise<string[]> {
    sent.take();
    await work();
    return sent
      .take()
      .map((sql) => sql.replace('START TRANSACTION', 'BEGIN'))
      .filter((sql) => /^(?:BEGIN|COMMIT|ROLLBACK)|["`](?:bill|versioned|with_\w+)["`]/.test(sql))
      .map((sql) => /^\w+/.exec(sql)?.[0] ?? sql);
  }

  async function pay(by = owner, options?: SaveOptions): Promise<string[]> {
    const bill = await load(by);
    bill.paid += 1;
    return verbsOf(() => save(bill, options, by));
  }

  async function payOther(entity: new () => Base): Promise<[verbs: string[], row: Base]> {
    await outsider.repository(entity).insert({ id });
    // The guard judges an entity at boot. `test:ifs` runs this test for those checks only if it boots its own owner.
    const other = await add();
    return locked(async () => {
      const row = await other.repository(entity).findOneByOrFail({ id });
      row.paid += 1;
      return [await verbsOf(() => other.repository(entity).save(row)), row];
    }, other);
  }

  function subscribe(subscriber: EntitySubscriberInterface): void {
    owner.dataSource.subscribers.unshift(subscriber);
    opened.atEnd(() => Promise.resolve(owner.dataSource.subscribers.shift()));
  }

  /** An owner behind a proxy, which calls `onUpdate` before the first UPDATE of a bill reaches the server. */
  async function behindProxy(onUpdate: (proxy: TcpProxy) => void): Promise<[Owner, TcpProxy]> {
    const url = new URL(owners.database.place.replace('mariadb:', 'mysql:'));
    let updates = 0;
    const proxy: TcpProxy = await startProxy(Number(url.port), (chunk) => {
      if (/UPDATE .bill. SET/.test(chunk.toString()) && chunk.includes(id) && ++updates === 1)
        onUpdate(proxy);
    });
    url.port = String(opened.server(proxy).port);
    const remote = await add({}, { url: url.href });
    opened.atEnd(() => remote.stop());
    return [remote, proxy];
  }

  describe('omits BEGIN and COMMIT', () => {
    it('for a row that was loaded under the lock, each time it is saved', () =>
      locked(async ({ token }) => {
        const bill = await load();
        Object.assign(bill, { paid: 5, paidAt: new Date(2024, 0, 1) });
        expect(await verbsOf(async () => expect(await save(bill)).toBe(bill))).toEqual(ONE);

        bill.address.city = 'Rome';
        bill.paidAt?.setFullYear(2025);
        expect(await verbsOf(() => owner.dataSource.manager.save([bill]))).toEqual(ONE);
        const expected = { paid: 5, paidAt: new Date(2025, 0, 1), address: { city: 'Rome' } };
        expect(await load(outsider)).toMatchObject(expected);
        expect(await storedToken()).toBe(token);
      }));

    it('for a plain object with expectedLockToken', () =>
      locked(async ({ token }) => {
        const values = { id, status: 'PAID', paidAt: new Date(2024, 0, 1) };
        const data = { expectedLockToken: token };
        expect(await verbsOf(() => save({ ...values }, { data }))).toEqual(ONE);
        expect(await load(outsider)).toMatchObject(values);
      }));

    it('for a row that was also read before the lock', async () => {
      await load();
      expect(await locked(() => pay())).toEqual(ONE);
    });

    it('beside a subscriber of another entity', async () => {
      subscribe({ listenTo: () => Label, afterUpdate: () => undefined });
      expect(await locked(() => pay())).toEqual(ONE);
    });

    if (dialect === 'postgres')
      it('with the write trigger', async () => {
        await outsider.dataSource.query(installWriteTriggerSql(dialect, 'bill').join(';'));
        opened.atEnd(() => outsider.dataSource.query(removeWriteTriggerSql(dialect, 'bill').join(';')));
        const other = await add();
        expect(await locked(() => pay(other), other)).toEqual(ONE);
      });

    it('with a version and an update date, if the database can return them', async () => {
      const [verbs, row] = await payOther(Versioned);
      expect(verbs).toEqual(dialect === 'postgres' ? ONE : ['SELECT', 'BEGIN', 'UPDATE', 'SELECT', 'COMMIT']);
      expect(row).toMatchObject({ version: 2, paid: 1 });
      const { updatedAt } = await outsider.repository(Versioned).findOneByOrFail({ id });
      expect(row).toMatchObject({ updatedAt });
    });
  });

  describe('keeps its transaction', () => {
    it.each<GuardOptions>([{ singleStatementSave: false }, { mode: 'observe' }])(
      'with %j',
      async (options) => {
        const other = await add(options);
        expect(await locked(() => pay(other), other)).toEqual(USUAL);
      },
    );

    it.each<SaveOptions>([{ transaction: true }, { reload: false }, { chunk: 1 }])(
      'with %j',
      async (options) => {
        expect(await locked(() => pay(owner, options))).toEqual(USUAL);
      },
    );

    it.each([WithListener, WithAccessor])('for the entity %p', async (entity) => {
      expect((await payOther(entity))[0]).toEqual(USUAL);
    });

    it.each<[string, EntitySubscriberInterface]>([
      ['the entity', { listenTo: () => Bill, afterUpdate: () => undefined }],
      ['its base class', { listenTo: () => Object.getPrototypeOf(Bill) as typeof Base }],
      ['all entities', { afterUpdate: () => undefined }],
      ['commits', { listenTo: () => Label, afterTransactionCommit: () => undefined }],
    ])('beside a subscriber of %s', async (_name, subscriber) => {
      subscribe(subscriber);
      expect(await locked(() => pay())).toEqual(USUAL);
    });

    if (dialect === 'mysql')
      it('if the session has no autocommit', async () => {
        const manual = await add({}, { poolSize: 1 });
        opened.atEnd(() => manual.stop());
        await locked(() => Promise.resolve(), manual); // the self-test would reject such a session
        await manual.dataSource.query('SET autocommit = 0');
        expect(await locked(() => pay(manual), manual)).toEqual(USUAL);
        expect(await load(outsider)).toMatchObject({ paid: 1 });
      });

    it('for a frozen object, so that the failure of TypeORM rolls back', async () => {
      await expect(locked(() => save(Object.freeze({ id, paid: 1 })))).rejects.toThrow(/not extensible/);
      expect(await load(outsider)).toMatchObject({ paid: 0 });
    });

    it('with a relation', async () => {
      const label = await outsider.repository(Label).save({ name: id });
      expect(await locked(() => verbsOf(() => save({ id, label })))).toEqual(USUAL);
    });

    it('while another branch reads under the lock', () =>
      locked(async () => {
        const blocker = outsider.dataSource.createQueryRunner();
        opened.atEnd(() => blocker.release());
        const otherId = `${id}-other`;
        await outsider.repository(Bill).insert({ id: otherId });
        await blocker.startTransaction();
        await blocker.query(`SELECT id FROM bill WHERE id = '${otherId}' FOR UPDATE`);
        const reading = owner.dataSource.transaction((manager) =>
          manager.findOne(Bill, { where: { id: otherId }, lock: { mode: 'pessimistic_write' } }),
        );
        await until('the read is sent', () => sent.take().some((sql) => /bill.*FOR UPDATE/.test(sql)));
        const beside = await pay();
        await blocker.commitTransaction();
        await reading;

        expect([beside, await pay()]).toEqual([USUAL, ONE]);
      }));

    it('under a second lock', async () => {
      expect(await owner.locks.withLock('bill:other', () => locked(() => pay()))).toEqual(USUAL);
    });

    it('inside a transaction that began before the lock, and that it does not use', async () => {
      const verbs = await owner.dataSource.transaction(() => locked(() => pay()));
      expect(verbs).toEqual(USUAL);
    });

    it('for a new instance', async () => {
      id = `new-${id}`;
      const verbs = await locked(() => verbsOf(() => save(owner.repository(Bill).create({ id, paid: 1 }))));
      expect(verbs.slice(0, 3)).toEqual(INSERTED);
    });
  });

  it('only reads if the value is stored already', async () => {
    expect(await locked(() => verbsOf(() => save({ id, status: 'READY' })))).toEqual(['SELECT']);
    expect(await storedToken()).toBe(0);
  });

  it('sends only the changed column', async () => {
    await outsider.repository(Bill).update({ id }, { status: 'unchanged text' });
    await locked(async () => {
      await save(Object.assign(await load(), { paid: 1 }));
      const updates = sent.take().filter((sql) => /^UPDATE .bill/.test(sql));
      expect(updates.at(-1)).not.toContain('status');
    });
  });

  it('calls no getter for a column that was not selected', async () => {
    await outsider.repository(WithAccessor).insert({ id });
    const getter = jest.spyOn(WithAccessor.prototype, 'code', 'get');
    opened.atEnd(() => Promise.resolve(getter.mockRestore()));
    const find = () =>
      owner.repository(WithAccessor).find({ where: { id }, select: { id: true, paid: true } });

    expect([...(await find()), ...(await locked(find))]).toHaveLength(2);
    expect(getter).not.toHaveBeenCalled();
  });

  it('still rejects a copy of an accessor that was read before the lock', async () => {
    await outsider.repository(WithAccessor).insert({ id });
    const refusing = await add({ readBeforeLock: 'refuse' });
    const rows = refusing.repository(WithAccessor);
    const { code } = await rows.findOneByOrFail({ id });
    await expect(locked(() => rows.update({ id }, { code: `${code}1` }), refusing)).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
    });
  });

  it('does not report a row that was read before its lock, if it is unchanged', async () => {
    const refusing = await add({ readBeforeLock: 'refuse' });
    const { status } = await load(refusing);
    expect(await locked(() => verbsOf(() => save({ id, status }, {}, refusing)), refusing)).toEqual([
      'SELECT',
    ]);
  });

  describe('rejects a stale owner', () => {
    const FENCED_OUT = { code: 'FENCED_OUT' };

    it.each<[string, Partial<Bill> | undefined, Partial<Bill> | undefined]>([
      ['before the successor has written', undefined, undefined],
      ['after the successor has changed the row', undefined, { paid: 7 }],
      ['after the successor has written the same value', undefined, { paid: 1 }],
      ['with a plain object', { paid: 1 }, { paid: 7 }],
      ['with a plain object whose value is stored already', { paid: 1 }, { paid: 1 }],
    ])('%s', async (_name, patch, written) => {
      const lease = await owners.hold(owner, `bill:${id}`);
      const bill = patch ? { id, ...patch } : Object.assign(await lease.run(() => load()), { paid: 1 });
      const next = await owners.takeOver(lease, successor);
      await next.run(() => (written ? save({ id, ...written }, {}, successor) : load(successor)));
      const before = await load(outsider);

      await expect(lease.run(() => save(bill))).rejects.toMatchObject(FENCED_OUT);
      expect(await load(outsider)).toEqual(before);
    });

    it('after the successor has deleted the row', async () => {
      const lease = await owners.hold(owner, `bill:${id}`);
      const next = await owners.takeOver(lease, successor);
      await next.run(() => successor.repository(Bill).delete({ id }));

      await expect(lease.run(() => save({ id, paid: 1 }))).rejects.toMatchObject(FENCED_OUT);
      expect(await outsider.repository(Bill).countBy({ id })).toBe(0);
    });

    it('that expects another token than that of its lock', () =>
      locked(async ({ token }) => {
        const data = { expectedLockToken: token + 1 };
        await expect(save({ id, paid: 1 }, { data })).rejects.toMatchObject(FENCED_OUT);
        expect(await load(outsider)).toMatchObject({ paid: 0 });
      }));

    it('that was frozen after its own checks, with the UPDATE on its way', async () => {
      let isFrozen = false;
      const [frozen, proxy] = await behindProxy((path) => {
        path.freeze();
        isFrozen = true;
      });
      const lease = await owners.hold(frozen, `bill:${id}`);
      const paying = lease.run(() => pay(frozen)).catch((error: unknown) => error);
      await until('the UPDATE is on its way', () => isFrozen);
      const next = await owners.takeOver(lease, successor);
      await next.run(() => load(successor));
      proxy.thaw();

      expect(await paying).toMatchObject(FENCED_OUT);
      expect(await load(outsider)).toMatchObject({ paid: 0 });
    });
  });

  describe('whose response does not arrive', () => {
    // Another session can see the write before the server has sent its response.
    const untilLost = (proxy: { readonly dropsReplies: boolean }): Promise<void> =>
      until(
        'the write is committed and its response lost',
        async () => !proxy.dropsReplies && (await load(outsider)).paid === 1,
      );

    it('does not block the successor of a frozen owner, which sees the write', async () => {
      const [frozen, proxy] = await behindProxy((path) => path.dropReplies(1));
      const lease = await owners.hold(frozen, `bill:${id}`);
      const paying = lease.run(() => pay(frozen)).catch(() => 'failed');
      await untilLost(proxy);
      const next = await add({ idleLimitMs: false }); // it terminates no session
      const nextLease = await owners.takeOver(lease, next);
      await elsewhere(() => nextLease.run(() => pay(next)));

      expect(await load(outsider)).toMatchObject({ paid: 2 });
      await proxy.heal();
      expect(await paying).toBe('failed');
    });

    it.each([
      ['reject', 'IDEMPOTENCY_OUTCOME_UNKNOWN', 1],
      ['rerun', 'paid', 2],
    ] as const)("has an unknown outcome, and onCrash: '%s' decides", async (onCrash, retried, paid) => {
      const [remote, proxy] = await behindProxy((path) => path.dropReplies(1));
      const calls = new IdempotencyService({ store: memoryIdempotencyStore(), fences: remote.locks.fences });
      opened.atEnd(() => calls.close({ graceMs: 0 }));
      const call = (): Promise<unknown> =>
        calls
          .runOnce(`pay:${id}`, { onCrash }, () => locked(() => pay(remote), remote).then(() => 'paid'))
          .catch((error: unknown) => error);
      const first = call();
      await untilLost(proxy);
      await proxy.heal();

      expect(await first).toMatchObject({ outcome: 'unknown' });
      expect(await load(outsider)).toMatchObject({ paid: 1 });
      const retry = await call();
      expect((retry as { code?: string }).code ?? retry).toBe(retried);
      expect(await load(outsider)).toMatchObject({ paid });
    });
  });
});

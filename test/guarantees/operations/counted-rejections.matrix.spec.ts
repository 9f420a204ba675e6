// Each rejection of a stale owner counts once, whether the database or the owner's own process rejects it.

import type { Duplex } from 'node:stream';

import {
  type Attempt,
  IdempotencyService,
  type Lease,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { fencedTransaction } from 'nestjs-distributed-lock/typeorm';
import type { Client } from 'pg';
import type { EntityManager } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { eventually } from '../../support/eventually.js';
import { Invoice } from '../../support/invoices.js';
import { elsewhere, type Owner, Owners } from '../../support/owners.js';

const TTL_MS = 60_000;
type Lose = () => Promise<unknown>;
type Path = (
  owner: Owner,
  pay: (manager: EntityManager) => Promise<unknown>,
  lose: Lose,
  attempt: Attempt,
) => Promise<unknown>;

const BEFORE: Record<string, Path> = {
  'a write': ({ dataSource }, pay, lose) => lose().then(() => pay(dataSource.manager)),
  'a write in a transaction': ({ dataSource }, pay, lose) => lose().then(() => dataSource.transaction(pay)),
  'a caught write in a transaction': ({ dataSource }, pay, lose) =>
    lose().then(() => dataSource.transaction((manager) => pay(manager).catch(() => undefined))),
  'fencedTransaction()': (_, pay, lose) => lose().then(() => fencedTransaction(pay)),
  'attempt.transaction()': (_, pay, lose, attempt) =>
    lose().then(() =>
      attempt.transaction('book', async (manager) => void (await pay(manager as EntityManager))),
    ),
};
const DURING: Record<string, Path> = {
  'the start of a step': (_, __, lose, attempt) =>
    lose().then(() => attempt.step('charge', 1, () => 'ch_1', { onUnknown: 'reject' })),
  'the booking after a step': async (_, pay, lose, attempt) => {
    await attempt.step('charge', 1, () => lose().then(() => 'ch_1'), { onUnknown: 'reject' });
    await attempt.transaction('book', async (manager) => void (await pay(manager as EntityManager)));
  },
  'a COMMIT': ({ dataSource }, pay, lose) => dataSource.transaction((manager) => pay(manager).then(lose)),
  'a second write': ({ dataSource }, pay, lose) =>
    dataSource.transaction((manager) =>
      pay(manager)
        .then(lose)
        .then(() => pay(manager)),
    ),
  'the COMMIT of fencedTransaction()': (_, pay, lose) =>
    fencedTransaction((manager) => pay(manager).then(lose)),
};

describeOnDatabases(['sqlite', 'postgres', 'mariadb'], 'A stale owner', (start) => {
  let owners: Owners;
  let ids = 0;
  beforeAll(async () => void (owners = await Owners.on(await start())));
  beforeEach(() => void jest.spyOn(process, 'emitWarning').mockImplementation()); // Each call stops.
  afterAll(() => owners.stop());

  async function counted(path: Path, how: 'expiry' | 'release', leaseMs = 2 * TTL_MS) {
    const clock = new ManualClock(Date.now());
    const [owner, operator] = [await owners.add({ clock }), await owners.add()];
    const calls = new IdempotencyService({
      store: memoryIdempotencyStore(),
      locks: owner.locks,
      clock,
      namespace: 'shop',
    });
    const id = String((ids += 1));
    const key = `invoice:${id}`;
    await operator.repository(Invoice).insert({ id });
    const loseOf = (lease: Lease) => async () => {
      if (how === 'release')
        return elsewhere(() => operator.locks.forceRelease(key, { token: lease.token, reason: 'hangs' }));
      clock.block(TTL_MS);
      expect(() => lease.assertHeld()).toThrow('was lost');
    };
    const pay = (manager: EntityManager) => manager.update(Invoice, { id }, { paid: 1 });
    const call = calls.runOnce(`payment:${id}`, { leaseMs }, (attempt) =>
      owner.locks.withLock(key, { ttlMs: TTL_MS }, (lease) => path(owner, pay, loseOf(lease), attempt)),
    );
    await expect(call).rejects.toMatchObject({
      code: expect.stringMatching(/LEASE_LOST|FENCED_OUT|UNFINISHED/),
    });
    const { message, cause } = (await call.catch((error: unknown) => error)) as Error;
    expect(`${message} ${String(cause)}`).not.toMatch(/^(?!.*force-released).*newer owner/);
    const rejections = () =>
      [...owner.events, ...operator.events].filter(({ type }) => type === 'stale-write-refused');
    await eventually(() => expect(rejections()).not.toEqual([]));
    expect(await operator.repository(Invoice).findOneByOrFail({ id })).toMatchObject({ paid: 0 });
    await Promise.all([owner.stop(), operator.stop()]);
    return rejections();
  }

  it.each(Object.keys(BEFORE))(
    'that knows nothing of a forced release is counted once for %s',
    async (name) => {
      expect(await counted(BEFORE[name]!, 'release')).toHaveLength(1);
    },
  );

  it.each(Object.entries({ ...BEFORE, ...DURING }))(
    'whose lease has expired is counted once for %s',
    async (_, path) => {
      expect(await counted(path, 'expiry')).toHaveLength(1);
    },
  );

  it.each(['the start of a step', 'the booking after a step'])(
    'that has lost its record too is counted once for %s',
    async (name) => {
      expect(await counted(DURING[name]!, 'expiry', TTL_MS / 2)).toHaveLength(1);
    },
  );
});

function holdUntilNextWrite(stream: Duplex): void {
  const write = jest.spyOn(stream.pause(), 'write').mockImplementation((...args) => {
    write.mockRestore();
    return stream.resume().write(...args);
  });
}

describeOnDatabases(['postgres'], 'A transaction whose session is terminated', (start) => {
  let owners: Owners;
  let ids = 0;
  beforeAll(async () => void (owners = await Owners.on(await start())));
  afterAll(() => owners.stop());

  /** The server's notice then arrives as the error of that statement. */
  const UNAWARE = 'writes before it has read the notice';
  const ENDINGS: Record<string, (pay: () => Promise<unknown>) => unknown> = {
    commits: () => undefined,
    'writes again': (pay) => pay(),
    [UNAWARE]: (pay) => pay(),
    hangs: () => new Promise(() => undefined),
  };
  const CAUSES = [
    ['a forced release', 1],
    ['a successor', 1],
    ['a successor, after the lease has expired', 1],
    ['an administrator, while the lock is held', 0],
  ] as const;

  describe.each(CAUSES)('by %s', (cause, count) => {
    it.each(Object.keys(ENDINGS))(`counts as ${count} stale write if its work then %s`, async (ending) => {
      const clock = new ManualClock(Date.now());
      const [owner, other] = [await owners.add({ clock }), await owners.add()];
      const id = String((ids += 1));
      await other.repository(Invoice).insert({ id });
      async function terminate(lease: Lease, pid: number) {
        if (cause === 'a forced release')
          await other.locks.forceRelease(lease.key, { token: lease.token, reason: 'hangs' });
        else if (count === 0) await other.dataSource.query('SELECT pg_terminate_backend($1)', [pid]);
        else {
          if (cause !== 'a successor') clock.block(TTL_MS);
          await (await owners.takeOver(lease, other)).release();
        }
        const find = () => other.dataSource.query('SELECT 1 FROM pg_stat_activity WHERE pid = $1', [pid]);
        await eventually(async () => expect(await find()).toEqual([]));
      }
      let terminated: Promise<void> | undefined;
      const call = owner.locks.withLock(`invoice:${id}`, { ttlMs: TTL_MS }, (lease) =>
        owner.dataSource.transaction(async (manager) => {
          const pay = () => manager.update(Invoice, { id }, { paid: 1 });
          await pay();
          const [{ pid }] = await manager.query('SELECT pg_backend_pid() AS pid');
          const { stream } = ((await manager.queryRunner!.connect()) as Client).connection;
          const closed = new Promise((resolve) => stream.once('close', resolve));
          if (ending === UNAWARE) holdUntilNextWrite(stream);
          terminated = elsewhere(() => terminate(lease, pid));
          await terminated;
          if (ending !== UNAWARE) await closed;
          await ENDINGS[ending]!(pay);
        }),
      );
      const ofSession = ending === UNAWARE ? /terminating connection/ : /session/;
      await expect(call).rejects.toThrow(count === 0 ? ofSession : /was lost/);
      await terminated;
      expect(await other.repository(Invoice).findOneByOrFail({ id })).toMatchObject({ paid: 0 });
      await Promise.all([owner.stop(), other.stop()]);
      const types = [...owner.events, ...other.events].map(({ type }) => type);
      expect(types.filter((type) => type === 'session-terminated')).toHaveLength(count);
      expect(types.filter((type) => type === 'stale-write-refused')).toHaveLength(count);
    });
  });
});

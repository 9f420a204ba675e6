// Each rejection of a stale owner counts once, whether the database or the owner's own process rejects it.

import {
  type Attempt,
  IdempotencyService,
  type Lease,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { fencedTransaction } from 'nestjs-distributed-lock/typeorm';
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

  async function counted(path: Path, how: 'expiry' | 'release') {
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
    const call = calls.runOnce(`payment:${id}`, { leaseMs: 2 * TTL_MS }, (attempt) =>
      owner.locks.withLock(key, { ttlMs: TTL_MS }, (lease) => path(owner, pay, loseOf(lease), attempt)),
    );
    await expect(call).rejects.toMatchObject({ code: expect.stringMatching(/LEASE_LOST|FENCED_OUT/) });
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
});

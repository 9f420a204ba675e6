import { setTimeout as sleep } from 'node:timers/promises';

import type { EntityManager } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';

import { describeOnDatabases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Invoice } from '../../../support/invoices.js';
import { Owners, seed, type Owner } from '../../../support/owners.js';
import { deferred } from '../../../support/deferred.js';
import { overwriteApplicationName } from '../../../support/tracing-agent.js';

const LONG = { ttlMs: 120_000 };
/** A wait that is long enough for a blocked owner to poll for blocking sessions several times. */
const WATCH_MS = 700;

type Work = (manager: EntityManager) => Promise<unknown>;

describeOnDatabases(['postgres'], 'A session that blocks a lock owner', (start) => {
  let owners: Owners;
  let first: Owner;
  let next: Owner;
  let lastId = 0;
  let id: string;
  let key: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    first = await owners.add({}, { applicationName: 'billing' });
    next = await owners.add({ idleLimitMs: 1 });
    await first.dataSource.query('CREATE TABLE payment (id text PRIMARY KEY)');
  });
  beforeEach(async () => {
    await seed(first, (id = `${++lastId}`));
    key = `invoice:${id}`;
    next.events.length = 0;
  });
  afterAll(() => owners.stop());

  const pay: Work = (manager) =>
    manager.query('INSERT INTO payment VALUES ($1) ON CONFLICT DO NOTHING', [id]);
  const terminated = () => next.events.filter(({ type }) => type === 'session-terminated');
  /**
   * Waits for the termination event. It is emitted after the server's response, which may arrive after the terminated
   * session has gone.
   */
  const untilReported = () => until('the termination is reported', () => terminated().length > 0);
  const transaction = (work: Work) => first.dataSource.transaction(work);
  const under = (lease: Lease) => (work: Work) => lease.run(() => transaction(work));

  /**
   * Starts a transaction, and resolves once it is idle. The returned function lets it continue, and reports whether it
   * committed or was terminated.
   */
  async function freeze(begin: (work: Work) => Promise<unknown>, step = pay) {
    const [idle, resume] = [deferred(), deferred()];
    const outcome = begin((manager) => step(manager).then(() => (idle.resolve(), resume.promise)));
    await Promise.race([idle.promise, outcome]);
    return () => (
      resume.resolve(),
      outcome.then(
        () => 'committed',
        () => 'terminated',
      )
    );
  }

  it.each(['one key', 'the last of five keys', 'an outer transaction', 'a transaction after the takeover'])(
    'is terminated on an unfenced table if it is a stale owner: %s',
    async (shape) => {
      let lease!: Lease;
      let successor: Lease | undefined;
      const nested = async (keys: string[], work: () => Promise<unknown>): Promise<unknown> =>
        keys[0]
          ? first.locks.withLock(keys[0], LONG, (own) => ((lease ??= own), nested(keys.slice(1), work)))
          : work();
      const resume = await freeze((work) =>
        shape === 'an outer transaction'
          ? transaction((manager) => nested([key], () => work(manager)))
          : nested(shape.includes('five') ? [key, 'w', 'x', 'y', 'z'] : [key], async () => {
              if (shape.includes('takeover')) successor = await owners.takeOver(lease, next);
              await transaction(work);
            }),
      );
      successor ??= await owners.takeOver(lease, next);
      await successor.run(() => next.dataSource.transaction(pay));
      expect(await resume()).toBe('terminated');
      await untilReported();
      expect(terminated()).toMatchObject([{ key, token: lease.token, pid: expect.any(Number) }]);
    },
  );

  it('is terminated without a mark if it has written under an older token', async () => {
    const unmarked = await owners.add({ idleLimitMs: false });
    const lease = await owners.hold(unmarked, key);
    const resume = await freeze(
      (work) => lease.run(() => unmarked.dataSource.transaction(work)),
      (manager) => manager.update(Invoice, { id }, { paid: 1 }),
    );
    await owners.takeOver(lease, next);
    expect(await resume()).toBe('terminated');
    await untilReported();
  });

  describe.each(['under its lock', 'before its lock'])(
    'beside an agent that overwrites its mark, in a transaction that began %s',
    (shape) => {
      const IDLE_LIMIT_MS = 1_500;
      let traced: Owner;

      beforeAll(async () => void (traced = await owners.add({ idleLimitMs: IDLE_LIMIT_MS })));
      beforeEach(overwriteApplicationName);
      afterEach(() => jest.restoreAllMocks());

      const locked = (onLease: (lease: Lease) => void) => (work: Work) => {
        const withLock = (body: () => Promise<unknown>) =>
          traced.locks.withLock(key, LONG, (lease) => (onLease(lease), body()));
        return shape === 'under its lock'
          ? withLock(() => traced.dataSource.transaction('READ COMMITTED', work))
          : traced.dataSource.transaction((manager) => withLock(() => work(manager)));
      };

      it('is ended by the idle limit if its process freezes', async () => {
        let lease!: Lease;
        let client!: { query: unknown };
        const resume = await freeze(
          locked((own) => (lease = own)),
          async (manager) => ((client = await manager.queryRunner!.connect()), pay(manager)),
        );
        const { query } = client;
        client.query = () => new Promise(() => undefined); // a frozen process sends nothing
        const successor = await owners.takeOver(lease, next);
        await successor.run(() => pay(next.dataSource.manager)).finally(() => (client.query = query));
        expect(await resume()).toBe('terminated');
      });

      it('survives if its owner waits for a slow service', async () => {
        const resume = await freeze(locked(() => undefined));
        await sleep(IDLE_LIMIT_MS + WATCH_MS);
        expect(await resume()).toBe('committed');
      });
    },
  );

  const innocent: Record<string, () => Promise<[() => Promise<string>, Lease, Owner?]>> = {
    'it holds no lock': async () => [await freeze(transaction), await owners.hold(next, key)],
    'it owns another key': async () => [
      await freeze(under(await owners.hold(first, `${key}-other`))),
      await owners.hold(next, key),
    ],
    'it is the newer owner': async () => {
      const stale = await owners.hold(next, key);
      return [await freeze(under(await owners.takeOver(stale, first))), stale];
    },
    'a queue started it under a lock that was released': async () => [
      await first.locks.withLock(key, () => freeze(transaction)),
      await owners.hold(next, key),
    ],
    'idleLimitMs is false': async () => {
      const [lease, never] = [await owners.hold(first, key), await owners.add({ idleLimitMs: false })];
      const resume = await freeze(under(lease));
      await sleep(WATCH_MS);
      return [resume, await owners.takeOver(lease, never), never];
    },
  };
  it.each(Object.entries(innocent))('survives if %s', async (_name, arrange) => {
    const [resume, lease, waiter = next] = await arrange();
    const blocked = lease.run(() => pay(waiter.dataSource.manager));
    await sleep(WATCH_MS);
    expect([await resume(), terminated()]).toEqual(['committed', []]);
    await blocked;
  });

  it.each([
    ['in the transaction', 'SET LOCAL', true],
    ['for the session', 'SET', false],
  ])('appends its mark to a name that the application has set %s', async (_name, set, isOuter) => {
    const runner = first.dataSource.createQueryRunner();
    const name = async () => (await runner.query('SHOW application_name'))[0].application_name;
    const rename = () => runner.query(`${set} application_name = 'o''hara+1\\'`);
    const write = () => pay(runner.manager);
    const lockAgain = () => first.locks.withLock('other', () => write().then(name));
    try {
      if (!isOuter) await rename();
      const names = await (isOuter
        ? runner.manager.transaction(async () => {
            await rename();
            return first.locks.withLock(key, async () => [await write().then(name), await lockAgain()]);
          })
        : first.locks.withLock(key, () =>
            runner.manager.transaction(async () => [await name(), await lockAgain()]),
          ));
      expect(names).toEqual([
        expect.stringMatching(/^o'hara\+1\\ lock:[^\s,]+$/),
        expect.stringMatching(/^o'hara\+1\\ lock:[^\s,]+,\S+$/),
      ]);
    } finally {
      await runner.query('RESET application_name');
      await runner.release();
    }
  });

  it('shows its mark only during the transaction, which can still set its isolation level', async () => {
    const name: Work = async (manager) => (await manager.query('SHOW application_name'))[0].application_name;
    const inside = await first.locks.withLock([key, 'a', 'b'], () =>
      transaction((manager) =>
        manager.query('SET TRANSACTION ISOLATION LEVEL SERIALIZABLE').then(() => name(manager)),
      ),
    );
    expect([inside, await transaction(name)]).toEqual([
      expect.stringMatching(/^billing lock:\S+\+$/),
      'billing',
    ]);
  });

  it('keeps the application name of its URL in front of its mark', async () => {
    const url = new URL(owners.database.place);
    url.searchParams.set('application_name', 'checkout');
    const { dataSource, locks } = await owners.add({}, { url: url.href });
    const [row] = await locks.withLock(key, () =>
      dataSource.transaction((manager) => manager.query('SHOW application_name')),
    );
    expect(row.application_name).toMatch(/^checkout lock:/);
  });
});

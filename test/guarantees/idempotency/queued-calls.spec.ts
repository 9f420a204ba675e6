import { AsyncLocalStorage } from 'node:async_hooks';

import { IdempotencyService, keepContext, type Lease } from 'nestjs-distributed-lock';
import {
  createIdempotencyTable,
  fencedTransaction,
  managerOf,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';
import PQueue from 'p-queue-9';
import type { EntityManager } from 'typeorm';

import { gate, openCrossing, type Starter } from './requests/starters.js';
import { describeOnEachDialect } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { elsewhere, Owners, type Owner } from '../../support/owners.js';
import { codeOf } from './transactional-place.js';

/** It begins the job of one request in the call chain of the one whose job has ended. */
const pQueue: Starter = {
  name: 'p-queue',
  limit: 1,
  open: (keep = (limiter) => limiter) => {
    const queue = keep(new PQueue({ concurrency: 1 }));
    return (job) => queue.add(job);
  },
};

const request = new AsyncLocalStorage<string>();

/** What both requests work with. Each writes under names of its own. */
interface Application {
  readonly owners: Owners;
  readonly owner: Owner;
  readonly service: IdempotencyService;
}

interface Work {
  readonly app: Application;
  readonly id: string;
  /** The other request begins, or ends, while this is awaited. */
  readonly meanwhile: () => Promise<unknown>;
}

interface Host {
  /** What its caller gets. */
  readonly result: string;
  /** Whether what it wrote is there in the end. */
  readonly stays: boolean;
  run(work: Work): Promise<unknown>;
}

const no = (): never => {
  throw new Error('no');
};

/** The store no longer knows the lease, and its holder learns of it with the next renewal. */
async function lose(lease: Lease, { owners }: Application): Promise<void> {
  const { qualifiedKey: key, ownerId } = lease;
  await owners.store.release({ key, ownerId, keepForMs: 0 }, 1_000);
  await codeOf(lease.extend(60_000));
}

/** Writes a row, lets the other request begin, and ends. */
async function writeAround(manager: EntityManager, { id, meanwhile }: Work): Promise<string> {
  await manager.insert(Label, { name: `${id} of the host` });
  await meanwhile();
  return 'done';
}

function underLock<T>({ app, id }: Work, body: (lease: Lease) => Promise<T>): Promise<T> {
  return app.owner.locks.withLock(`invoice:${id}-host`, {}, body);
}

const hosts: Record<string, Host> = {
  'a transactional call that commits': {
    result: 'resolved: "done"',
    stays: true,
    run: (work) =>
      work.app.service.runOnce(`host:${work.id}`, { transactional: true }, (attempt) =>
        writeAround(managerOf(attempt), work),
      ),
  },
  'a transactional call that fails': {
    result: 'no',
    stays: false,
    run: (work) =>
      work.app.service.runOnce(`host:${work.id}`, { transactional: true }, (attempt) =>
        writeAround(managerOf(attempt), work).then(no),
      ),
  },
  'a transactional call whose record is taken over': {
    result: 'resolved: "by its successor"',
    stays: false,
    run: (work) => {
      const { owner, service } = work.app;
      const call = { key: work.id, operation: 'host' };
      return service.runOnce(call, { transactional: true }, async (attempt) => {
        await writeAround(managerOf(attempt), work);
        await elsewhere(async () => {
          await owner.dataSource.query(
            `UPDATE idempotency_record SET leased_until = '2000-01-01' WHERE label = 'host' AND state = 'running'`,
          );
          await service.runOnce(call, { onCrash: 'rerun' }, () => 'by its successor');
        });
      });
    },
  },
  'a transaction that commits': {
    result: 'resolved: "done"',
    stays: true,
    run: (work) => work.app.owner.dataSource.transaction((manager) => writeAround(manager, work)),
  },
  'a transaction that is rolled back': {
    result: 'no',
    stays: false,
    run: (work) => work.app.owner.dataSource.transaction((manager) => writeAround(manager, work).then(no)),
  },
  'a transaction whose lock is lost': {
    result: 'LEASE_LOST',
    stays: false,
    run: (work) =>
      underLock(work, (lease) =>
        fencedTransaction(async (manager) => {
          await writeAround(manager, work);
          await lose(lease, work.app);
        }),
      ),
  },
  'a lock that is released with its body': {
    result: 'resolved: "done"',
    stays: true,
    run: (work) => underLock(work, () => writeAround(work.app.owner.dataSource.manager, work)),
  },
  'a lock that is released before its body ends': {
    result: 'resolved: "released"',
    stays: true,
    run: (work) =>
      underLock(work, async (lease) => {
        await writeAround(work.app.owner.dataSource.manager, work);
        return lease.release();
      }),
  },
  'a lock that is lost': {
    result: 'LEASE_LOST',
    stays: true,
    run: (work) =>
      underLock(work, async (lease) => {
        await writeAround(work.app.owner.dataSource.manager, work);
        await lose(lease, work.app);
      }),
  },
};

/** Writes a row, and one more when the other request has ended. */
async function label(manager: EntityManager, { id, meanwhile }: Work): Promise<string> {
  await manager.insert(Label, { name: `${id} begun` });
  await meanwhile();
  await manager.insert(Label, { name: `${id} done` });
  return 'done';
}

/** The same with a row that its lock protects. */
async function invoice(manager: EntityManager, work: Work): Promise<string> {
  const { id } = work;
  await manager.insert(Invoice, { id, address: { city: 'Rome' } });
  await label(manager, work);
  const found = await manager.findOneByOrFail(Invoice, { id });
  await manager.save(Object.assign(found, { paid: 1 }));
  await manager.update(Invoice, { id, paid: 1 }, { status: 'PAID' });
  return 'done';
}

const locked = ({ app, id }: Work, body: () => Promise<string>): Promise<string> =>
  app.owner.locks.withLock(`invoice:${id}`, {}, body);

interface Guest {
  readonly locks: boolean;
  run(work: Work): Promise<string>;
}

const guests: Record<string, Guest> = {
  'locks, and writes': {
    locks: true,
    run: (work) => locked(work, () => invoice(work.app.owner.dataSource.manager, work)),
  },
  'locks, and commits a transaction': {
    locks: true,
    run: (work) =>
      locked(work, () => work.app.owner.dataSource.transaction((manager) => invoice(manager, work))),
  },
  'locks, and commits a fenced transaction': {
    locks: true,
    run: (work) => locked(work, () => fencedTransaction((manager) => invoice(manager, work))),
  },
  'commits a transaction': {
    locks: false,
    run: (work) => work.app.owner.dataSource.transaction((manager) => label(manager, work)),
  },
  'makes an idempotent call': {
    locks: false,
    run: (work) =>
      work.app.service.runOnce(`guest:${work.id}`, {}, () => label(work.app.owner.dataSource.manager, work)),
  },
  'makes a transactional call': {
    locks: false,
    run: (work) =>
      work.app.service.runOnce(`guest:${work.id}`, { transactional: true }, (attempt) =>
        label(managerOf(attempt), work),
      ),
  },
  'makes a transactional call that is claimed inside': {
    locks: false,
    run: (work) =>
      work.app.service.runOnce(`guest:${work.id}`, { transactional: { claim: 'inside' } }, (attempt) =>
        label(managerOf(attempt), work),
      ),
  },
  'makes a transactional call with a lock': {
    locks: true,
    run: (work) => {
      const around = (body: () => Promise<string>): Promise<string> => locked(work, body);
      return work.app.service.runOnce(`guest:${work.id}`, { transactional: true, around }, (attempt) =>
        invoice(managerOf(attempt), work),
      );
    },
  },
};

const bareWrite: Guest = {
  locks: false,
  run: (work) => label(work.app.owner.dataSource.manager, work),
};

interface Outcome {
  readonly host: string;
  readonly guest: string;
  /** Whose call chain the guest ran in. */
  readonly chain: string | undefined;
}

/** The guest begins while the host is at work, and ends when that has ended. */
async function cross(
  app: Application,
  id: string,
  host: Host,
  guest: Guest,
  keep?: typeof keepContext,
): Promise<Outcome> {
  const crossing = openCrossing(pQueue, keep);
  const [guestHalfway, hostEnded] = [gate(), gate()];
  let chain: string | undefined;
  const hosting = request.run('host', () =>
    host.run({ app, id, meanwhile: () => crossing.host().then(() => guestHalfway.passed) }),
  );
  const ended = codeOf(hosting).finally(hostEnded.open);
  const visiting = request.run('guest', () =>
    crossing.guest(() => {
      chain = request.getStore();
      const meanwhile = (): Promise<void> => (guestHalfway.open(), hostEnded.passed);
      return guest.run({ app, id, meanwhile });
    }),
  );
  const visited = codeOf(visiting).finally(guestHalfway.open);
  return { host: await ended, guest: await visited, chain };
}

describeOnEachDialect('A request that a queue began in the call chain of another one', (start, dialect) => {
  if (dialect !== 'postgres') return;
  let app: Application;
  let last = 0;
  let id: string;

  beforeAll(async () => {
    const owners = await Owners.on(await start());
    const owner = await owners.add();
    await createIdempotencyTable(owner.dataSource);
    const store = typeormIdempotencyStore({ dataSource: owner.dataSource });
    app = {
      owners,
      owner,
      service: new IdempotencyService({ store, fences: owner.locks.fences }),
    };
  });
  afterAll(async () => {
    await app.service.close({ graceMs: 0 });
    await app.owners.stop();
  });
  beforeEach(() => {
    id = `${++last}`;
    app.owner.events.length = 0;
  });

  const labels = async (): Promise<string[]> => {
    const rows = await app.owner.repository(Label).find({ order: { name: 'ASC' } });
    return rows.map(({ name }) => name).filter((name) => name.startsWith(`${id} `));
  };

  describe.each(Object.entries(hosts))('inside of %s', (_host, host) => {
    const ofHost = (): string[] => (host.stays ? [`${id} of the host`] : []);

    it.each(Object.entries(guests))('%s, as if it were alone', async (_guest, guest) => {
      const outcome = await cross(app, id, host, guest);

      expect(outcome).toEqual({ host: host.result, guest: 'resolved: "done"', chain: 'host' });
      expect(await labels()).toEqual([`${id} begun`, `${id} done`, ...ofHost()]);
      const invoices = await app.owner.repository(Invoice).findBy({ id });
      expect(invoices.map(({ paid, status }) => [paid, status])).toEqual(guest.locks ? [[1, 'PAID']] : []);
    });
  });

  const transactionalCall = hosts['a transactional call that commits'] as Host;

  it.each(Object.entries(hosts).filter(([name]) => !name.startsWith('a transactional call')))(
    'writes without a lock inside of %s',
    async (_host, host) => {
      const outcome = await cross(app, id, host, bareWrite);

      expect(outcome).toEqual({ host: host.result, guest: 'resolved: "done"', chain: 'host' });
      expect(await labels()).toEqual(expect.arrayContaining([`${id} begun`, `${id} done`]));
    },
  );

  it('has its write without a lock rejected inside a transactional call, which is not affected', async () => {
    const outcome = await cross(app, id, transactionalCall, bareWrite);

    expect(outcome).toEqual({ host: 'resolved: "done"', guest: 'OUTSIDE_TRANSACTION', chain: 'host' });
    expect(await labels()).toEqual([`${id} of the host`]);
  });

  it('can write that, too, when the queue keeps the context', async () => {
    const outcome = await cross(app, id, transactionalCall, bareWrite, keepContext);

    expect(outcome).toEqual({ host: 'resolved: "done"', guest: 'resolved: "done"', chain: 'guest' });
    expect(await labels()).toEqual([`${id} begun`, `${id} done`, `${id} of the host`]);
  });

  it('causes no alarm about stale writes when the lock of the other one has ended', async () => {
    await cross(app, id, hosts['a lock that is lost'] as Host, guests['locks, and writes'] as Guest);

    expect(app.owner.events.map(({ type }) => type)).not.toContain('stale-write-refused');
  });
});

import { driver } from '../../../orm/libraries.js';
import { LAYERS, openBank } from '../../../stores/mongodb/bank.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';
import { elsewhere } from '../../../support/owners.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../../support/servers/index.js';
import { adapterBackend, typeOrmBackend } from './backends.js';
import { sharedRules } from './rules.js';

describeOnDatabases(['postgres', 'mariadb'], 'TypeORM', (_start, _dialect, kind) =>
  sharedRules(typeOrmBackend(kind)),
);

describeOnDatabases(['postgres'], 'TypeORM in observing mode', (_start, _dialect, kind) => {
  const backend = typeOrmBackend(kind, 'observe');

  it('lets a transactional call commit under an outer lock that a successor has taken', async () => {
    const [{ locks, calls, deposit }, next] = [await backend.replica(), await backend.replica()];
    const { id, key, balance } = await backend.account();
    const stale = locks.withLock(key, async (lease) => {
      await backend.expire(lease);
      await elsewhere(() => next.locks.withLock(key, () => next.fenced((tx) => next.deposit(tx, id, 10))));
      await calls.runOnce(
        key,
        { transactional: true },
        async ({ manager }) => void (await deposit(manager, id, 1)),
      );
    });
    await expect(stale).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await balance()).toBe(11);
  });
});

describeOnDatabases(['postgres', 'mariadb'], 'The adapter of the driver', (_start, _dialect, kind) =>
  sharedRules(adapterBackend(kind, driver)),
);

describeWithServers(['mongodb'], 'MongoDB', () => {
  let set: MongoReplicaSet;
  let admin: Awaited<ReturnType<typeof openBank>>;
  let accounts = 0;
  beforeAll(async () => (admin = await openBank((set = await startMongoReplicaSet()).url)));
  afterAll(() => admin.close().then(() => set.stop()));

  describe.each(LAYERS.slice(0, 2))('with %s', (layer) => {
    const opened = new Opened();
    sharedRules({
      isSql: false,
      async account() {
        const id = await admin.create(String((accounts += 1)));
        return { id, key: `account:${id}`, balance: () => admin.balanceOf(id) };
      },
      expire: ({ key }) => admin.expire(key.replace('account:', '')),
      async replica() {
        const { locks, calls, db, load, add, close } = await openBank(set.url, layer);
        opened.atEnd(close);
        return {
          locks,
          calls,
          fenced: (work) => db.transaction(work),
          read: (session, id) => load(id, session),
          deposit: (session, id, amount) => add(id, amount, session),
        };
      },
    });
  });
});

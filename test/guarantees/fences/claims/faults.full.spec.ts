/* The claim of a table causes no crash loop, and still stops a wrong program after a fault. */
import { MongoClient } from 'mongodb';

import {
  describeBehindPgBouncer,
  describeOnDatabases,
  type TestDatabase,
  testDatabase,
} from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { describeWithServers, startMariaDb, startMongoReplicaSet } from '../../../support/servers/index.js';
import { startPostgresPair } from '../../../support/servers/postgres-standby.js';
import { API, REJECTED, testClaims, WORKER } from './contract.js';
import { mongoBank } from './mongo-bank.js';
import { type Bank, Programs } from './programs.js';
import { adapterOn, guardOn, sqlBank } from './sql-bank.js';

interface Fault {
  readonly bank: Bank;
  begin(): Promise<unknown>;
  end(): Promise<unknown>;
  stop(): Promise<unknown>;
}

/** @param boots whether a replica boots while the fault lasts */
function testFault(title: string, boots: 'during it' | 'afterwards', start: () => Promise<Fault>): void {
  describe(title, () => {
    let fault: Fault;
    beforeAll(async () => void (fault = await start()));
    afterAll(() => fault.stop());
    const programs = new Programs(() => fault.bank);

    it(`lets a replica boot ${boots}, and keeps a wrong canary out`, async () => {
      const replicas = [await programs.boot(API)];
      await replicas[0]!.deposit();
      await fault.begin();
      await programs.passInOutage(20_000);
      if (boots === 'during it') replicas.push(await programs.boot(API));
      await fault.end();
      await eventually(() => fault.bank.age(20_000), 30_000);

      await expect(programs.boot(WORKER)).rejects.toMatchObject(REJECTED);
      replicas.push(await programs.boot(API));
      for (const { deposit } of replicas) await deposit();
      expect(replicas.map(({ waitedMs }) => waitedMs)).toEqual(replicas.map(() => 0));
      expect(await fault.bank.balance()).toBe(1 + replicas.length);
    });
  });
}

for (const [name, layerOn] of Object.entries({ "TypeORM's guard": guardOn, FencedDatabase: adapterOn })) {
  describeWithServers(['postgres'], `${name} on PostgreSQL`, () => {
    testFault('a failover', 'afterwards', async () => {
      const pair = await startPostgresPair();
      const database = testDatabase(pair.url, () => pair.stop());
      const begin = () => pair.caughtUp().then(() => pair.killPrimary());
      return {
        bank: await sqlBank(database, layerOn(database)),
        begin,
        end: () => pair.promote(),
        ...database,
      };
    });
  });

  describeWithServers(['mariadb'], `${name} on MariaDB`, () => {
    testFault('a crash of the server', 'afterwards', async () => {
      const { server, database } = await privateMariaDb();
      const bank = await sqlBank(database, layerOn(database));
      return { bank, begin: () => server.kill(), end: () => server.start(), ...database };
    });
  });

  describeOnDatabases(['postgres', 'mariadb'], name, (start, dialect) => {
    testFault('a disk that has no room for claims', 'during it', async () => {
      const database = await start();
      const bank = await sqlBank(database, layerOn(database));
      const [begin, end] = FULL_DISK[dialect as 'postgres' | 'mysql'].map(
        (sql) => () => bank.admin.query(sql),
      );
      return { bank, begin: begin!, end: end!, ...database };
    });

    describe('a restore', () => {
      let database: TestDatabase;
      let bank: Awaited<ReturnType<typeof sqlBank>>;
      beforeAll(async () => void (bank = await sqlBank((database = await start()), layerOn(database))));
      afterAll(() => database.stop());
      const programs = new Programs(() => bank);

      it.each([
        ['its own', API],
        ["another environment's", { namespace: 'staging' }],
      ])('of %s backup stops neither a running replica nor a new one', async (_, source) => {
        await programs.boot(source);
        await bank.admin.query('CREATE TABLE backup AS SELECT * FROM lock_fence');
        await programs.stopAll();
        const running = await programs.boot(API);
        await bank.admin.query('DELETE FROM lock_fence');
        await bank.admin.query('INSERT INTO lock_fence SELECT * FROM backup');
        await bank.admin.query('DROP TABLE backup');

        await (await programs.boot(API)).deposit();
        await running.deposit();
        expect([await bank.balance(), await bank.claimants()]).toEqual([2, ['api|account:<>']]);
      });
    });
  });
}

/** The errors that the servers send for a full disk. */
const FULL_DISK = {
  postgres: [
    `CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
    CREATE TRIGGER no_room BEFORE INSERT ON lock_fence FOR EACH ROW WHEN (NEW.store_id = 'namespace') EXECUTE FUNCTION no_room()`,
    'DROP TRIGGER no_room ON lock_fence',
  ],
  mysql: [
    `CREATE TRIGGER no_room BEFORE INSERT ON lock_fence FOR EACH ROW
    IF NEW.store_id = 'namespace' THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1114; END IF`,
    'DROP TRIGGER no_room',
  ],
};

async function privateMariaDb() {
  const server = await startMariaDb();
  return { server, database: testDatabase(server.url.replace('mysql:', 'mariadb:'), () => server.stop()) };
}

describeBehindPgBouncer("TypeORM's guard", (start) => {
  let database: TestDatabase;
  let bank: Bank;
  beforeAll(async () => void (bank = await sqlBank((database = await start()), guardOn(database))));
  afterAll(() => database.stop());
  testClaims(new Programs(() => bank), () => bank);
});

// TypeORM's guard never boots on a read-only server, because its self-test writes.
describeOnDatabases(['postgres'], 'FencedDatabase', (start) => {
  testFault('a read-only server', 'during it', async () => {
    const database = await start();
    const bank = await sqlBank(database, adapterOn(database));
    const setReadOnly = (value: string) => async () => {
      const name = new URL(database.place).pathname.slice(1);
      await bank.admin.query(
        `BEGIN READ WRITE; ALTER DATABASE ${name} SET default_transaction_read_only = ${value}; COMMIT;
        SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = '${name}' AND pid <> pg_backend_pid()`,
      );
    };
    return { bank, begin: setReadOnly('on'), end: setReadOnly('off'), ...database };
  });
});

describeWithServers(['mongodb'], 'FencedMongoDatabase', () => {
  async function startSet(size: number) {
    const set = await startMongoReplicaSet({ size });
    const client = new MongoClient(set.url);
    return {
      set,
      client,
      bank: mongoBank(client, set.url),
      stop: () => client.close().finally(() => set.stop()),
    };
  }

  testFault('a failover', 'afterwards', async () => {
    const { set, ...rest } = await startSet(3);
    return { ...rest, begin: async () => (await set.primary()).kill(), end: () => set.primary() };
  });

  testFault('a server that rejects the writes of claims', 'during it', async () => {
    const { client, ...rest } = await startSet(1);
    const validate = (validator: object) => () => client.db().command({ collMod: 'lock_fence', validator });
    return { ...rest, begin: validate({ name: { $exists: false } }), end: validate({}) };
  });
});

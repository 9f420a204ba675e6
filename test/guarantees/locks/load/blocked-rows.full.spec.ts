// Another session locks the rows of a few running calls for longer than a lease. The other calls must keep theirs.
import { setTimeout as sleep } from 'node:timers/promises';

import { IdempotencyService, LockService } from 'nestjs-distributed-lock';
import { sqlIdempotencyStore, sqlStore } from 'nestjs-distributed-lock/sql';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import {
  describeBehindPgBouncer,
  describeOnDatabases,
  type TestDatabase,
} from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { withCleanup } from '../sessions/cleanup.js';

const LEASE_MS = 15_000;
const BLOCKED = 4;
const HEALTHY = 20;
const POOLS = [{ poolSize: 1 }, { poolSize: 4 }];

function keepLeases(
  start: () => Promise<TestDatabase>,
  variants: readonly { poolSize: number; sessionLocks?: boolean }[],
) {
  // The first database starts the shared server.
  beforeAll(async () => (await start()).stop());

  it.concurrent.each(variants)('cost no other call its lock or record, with %j', (options) =>
    withCleanup(async (atEnd) => {
      const started = await start();
      atEnd(() => started.stop());
      const admin = await started.connect();
      await createLockTables(admin);
      const database = started.place;
      const locks = new LockService({ stores: { default: sqlStore({ database, ...options }) } });
      atEnd(() => locks.close(0));
      const calls = new IdempotencyService({
        store: sqlIdempotencyStore({ database, poolSize: options.poolSize }),
        locks,
      });
      atEnd(() => calls.close());

      const finished = deferred();
      const begin = async (name: string, count: number) => {
        let running = 0;
        const run = (key: string) =>
          calls.runOnce(key, { leaseMs: LEASE_MS }, (attempt) =>
            locks.withLock(key, { ttlMs: LEASE_MS }, async (lease) => {
              running += 1;
              await finished.promise;
              attempt.assertOwned();
              lease.assertHeld();
              return 'kept';
            }),
          );
        const outcomes = Array.from({ length: count }, (_, i) =>
          run(`${name}:${i}`).catch(({ code }) => code),
        );
        await until('all calls run', () => running === count);
        return outcomes;
      };
      const blocked = await begin('blocked', BLOCKED);
      const operator = admin.createQueryRunner();
      await operator.startTransaction('READ COMMITTED');
      for (const table of ['lock_lease', 'idempotency_record'])
        expect(await operator.query(`SELECT * FROM ${table} FOR UPDATE`)).toHaveLength(BLOCKED);
      const healthy = await begin('healthy', HEALTHY);

      await sleep(LEASE_MS * 1.5);
      await operator.commitTransaction();
      finished.resolve();

      expect(await Promise.all(healthy)).toEqual(Array(HEALTHY).fill('kept'));
      expect(await Promise.all(blocked)).not.toContain('kept');
    }),
  );
}

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'Blocked rows', (start) =>
  keepLeases(start, [...POOLS, { poolSize: 1, sessionLocks: true }]),
);
describeBehindPgBouncer('Blocked rows', (start) => keepLeases(start, POOLS));

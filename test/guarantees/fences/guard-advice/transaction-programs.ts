// Building blocks for the test programs that use transactions. The tests run these programs with and without the fix
// that the guard advises.
import { AsyncLocalStorage } from 'node:async_hooks';

import { IdempotencyService } from 'nestjs-distributed-lock';
import { managerOf, typeormIdempotencyStore } from 'nestjs-distributed-lock/typeorm';
import type { EntityManager } from 'typeorm';

import { addFee, type Case, type Scene } from './guard-advice.js';

export const TWO_FEES = { due: 80 };
export const DECLINED = new Error('declined');
const expectDeclined = (error: unknown) => {
  if (error !== DECLINED) throw error;
};

export function throwFirstError(results: PromiseSettledResult<unknown>[]) {
  for (const result of results) if (result.status === 'rejected') throw result.reason;
}

export const ambient = new AsyncLocalStorage<EntityManager>();
export const withCurrentManager: NonNullable<Case['replica']> = (owners) =>
  owners.add({ currentManager: () => ambient.getStore() });

/**
 * Adds a fee under the bill's lock, inside a transaction that began first and so retains that lock. `next` runs before
 * COMMIT.
 */
export function afterFee(scene: Scene, next: (manager: EntityManager) => Promise<unknown>) {
  return scene.dataSource.transaction('READ COMMITTED', (manager) =>
    ambient.run(manager, async () => {
      await scene.locks.withLock(`bill:${scene.id}`, { transaction: manager }, () => addFee(scene, manager));
      await next(manager);
    }),
  );
}

/**
 * Runs `work` with an `IdempotencyService` for the program's replica. It stores its records in that replica's database.
 */
export async function withCalls(
  { locks, dataSource }: Scene,
  work: (calls: IdempotencyService) => Promise<unknown>,
) {
  const store = typeormIdempotencyStore({ dataSource });
  const calls = new IdempotencyService({
    store,
    fences: locks.fences,
    namespace: 'bills',
  });
  await work(calls).finally(() => calls.close({ graceMs: 0 }));
}

/**
 * Calls `call` three times: a first attempt that must fail at its end, and two retries. The second writer pays after
 * each.
 */
export function threeTimes(
  scene: Scene,
  call: (calls: IdempotencyService, fails: boolean) => Promise<unknown>,
) {
  return withCalls(scene, async (calls) => {
    for (const fails of [true, false, false]) {
      await call(calls, fails).catch(expectDeclined);
      await scene.race();
    }
  });
}

/**
 * Runs `work` in a transactional idempotent call, three times with the same key. The first attempt throws after `work`.
 * `around` wraps each call, by default in the bill's lock.
 */
export function retried(
  scene: Scene,
  work: (manager: EntityManager) => Promise<unknown>,
  around: (call: () => Promise<void>) => Promise<void> = scene.locked,
) {
  return threeTimes(scene, (calls, fails) =>
    around(() =>
      calls.runOnce(`fee:${scene.id}`, { transactional: true }, async (attempt) => {
        await work(managerOf(attempt));
        if (fails) throw DECLINED;
      }),
    ),
  );
}

export const createAttempts = ({ dataSource }: Scene) =>
  dataSource.query('CREATE TABLE IF NOT EXISTS attempts (bill int)');
export const attemptsOf = ({ id, dataSource }: Scene) =>
  dataSource.query(`SELECT * FROM attempts WHERE bill = ${id}`);

/** Logs an attempt in a table that no lock protects. */
export const logAttempt = ({ id, dataSource }: Scene, manager = dataSource.manager) =>
  manager.query(`INSERT INTO attempts VALUES (${id})`);

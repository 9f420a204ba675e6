import { memoryStore } from 'nestjs-distributed-lock';
import type { GuardOptions } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { startUsersApplication } from './users-application.js';

type Replica = Awaited<ReturnType<typeof startUsersApplication>>;

/** The locks are where the writes are, and one is missing. */
const FIRST_ATTEMPT = ['update', 'setPoints', 'demote', 'visit'];
/** The reports say: move the lock to the method that reads, and put one on `remove`. */
const AS_ADVISED = ['confirm', 'reward', 'remove', 'demote', 'visit'];

describeOnDatabases(['postgres', 'mariadb'], 'An application that was not written for the guard', (start) => {
  let database: TestDatabase;
  const replicas: Replica[] = [];

  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    database = await start();
  });
  afterEach(async () => {
    for (const replica of replicas.splice(0)) await replica.stop();
  });
  afterAll(async () => {
    jest.restoreAllMocks();
    await database.stop();
  });

  async function boot(locked: readonly string[], options: GuardOptions, store = memoryStore()) {
    const replica = await startUsersApplication(database, store, locked, options);
    replicas.push(replica);
    return replica;
  }

  async function useEveryRoute(app: Replica) {
    const id = Number(await app.post('register'));
    for (const action of ['demote', 'confirm', 'reward', 'reward', 'visit', 'remove'] as const)
      await app.post(action, id);
    return app.rows.findOneOrFail({ where: { id }, withDeleted: true });
  }

  it('loses updates, and observing mode names every unsafe method and no safe one', async () => {
    const app = await boot(FIRST_ATTEMPT, { mode: 'observe' });
    expect(await useEveryRoute(app)).toMatchObject({ role: 'admin', points: 1 });
    const methodIn = (text: string) => /UsersService\.(\w+)/.exec(text)?.[1];
    const reports = app.violations.map(({ kind, problem, site, count }) => [
      kind,
      methodIn(problem + site),
      count,
    ]);
    expect(reports.filter(([kind]) => kind !== 'transaction')).toEqual([
      ['stale-read', 'confirm', 1],
      ['stale-read', 'reward', 1],
      ['stale-read', 'reward', 2],
      ['no-lock', 'remove', 1],
    ]);
    // With REPEATABLE READ, the same early reads have also fixed the snapshot of their transaction.
    const oldSnapshots = reports.filter(([kind]) => kind === 'transaction').map(([, method]) => method);
    expect(new Set(oldSnapshots)).toEqual(
      new Set(database.dialect === 'mysql' ? ['update', 'setPoints'] : []),
    );
  });

  it('has nothing to report after following the advice', async () => {
    const app = await boot(AS_ADVISED, { mode: 'observe' });
    expect(await useEveryRoute(app)).toMatchObject({ role: 'user', status: 'active', points: 2, visits: 1 });
    expect(app.violations).toEqual([]);
  });

  it('then loses no update in 200 races between two enforcing replicas', async () => {
    const store = memoryStore();
    const first = await boot(AS_ADVISED, { readBeforeLock: 'refuse' }, store);
    const second = await boot(AS_ADVISED, { readBeforeLock: 'refuse' }, store);
    await useEveryRoute(first);
    await first.rows.insert(Array.from({ length: 100 }, () => ({ slug: 'racing' })));
    for (const { id } of await first.rows.findBy({ slug: 'racing' })) {
      await Promise.all([first.post('confirm', id), second.post('demote', id)]);
      await Promise.all([first.post('reward', id), second.post('reward', id)]);
    }
    expect(await first.rows.countBy({ slug: 'racing', role: 'user', status: 'active', points: 2 })).toBe(100);
    expect([...first.violations, ...second.violations]).toEqual([]);
  });
});

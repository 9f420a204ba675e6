import {
  currentAttempt,
  IdempotencyReentrantError,
  IdempotencyService,
  LockContext,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  SelfDeadlockError,
} from 'nestjs-distributed-lock';
import {
  createLockTables,
  dropLockTablesSql,
  guardDataSource,
  transactionManager,
} from 'nestjs-distributed-lock/typeorm';

import { databases } from '../support/databases.js';
import { warningsIn } from '../../libs/distributed-lock/test/spied-warnings.js';

describe('a program written against 0.1', () => {
  const warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
  const warningsAbout = (name: string) =>
    warningsIn(warn, 'DEPRECATED').filter((text) => text.startsWith(`${name} is deprecated`));
  const context = new LockContext();
  let locks: LockService;
  let idempotency: IdempotencyService;

  beforeEach(() => {
    locks = new LockService({ stores: { default: memoryStore() } });
    idempotency = new IdempotencyService({ store: memoryIdempotencyStore(), fences: locks.fences });
  });
  afterEach(() => Promise.all([locks.close(), idempotency.close()]));
  afterAll(() => warn.mockRestore());

  it('reads the keys of its own attempt from the context, and is warned once of queues', async () => {
    const read = (key: string) =>
      idempotency.runOnce(key, {}, (attempt) =>
        locks.withLock('shared', {}, async () => [
          context.idempotencyKey,
          context.idempotencyKeyFor('e mail'),
          context.attempt,
          currentAttempt() === attempt,
        ]),
      );
    expect(await Promise.all([read('a'), read('b')])).toEqual([
      ['a', 'a#e%20mail', 1, true],
      ['b', 'b#e%20mail', 1, true],
    ]);
    expect(currentAttempt()).toBeUndefined();
    expect(() => context.idempotencyKey).toThrow('outside an idempotent call');
    for (const name of ['currentAttempt()', 'LockContext.idempotencyKey'])
      expect(warningsAbout(name)).toEqual([expect.stringMatching(/@IdempotencyKey.*queue.*another call/)]);
  });

  it('gets no key for the provider after it has lost its lock', async () => {
    const sent: string[] = [];
    const call = idempotency.runOnce('a', {}, () =>
      locks.withLock('a', {}, async (lease) => {
        lease.lose('expired');
        sent.push(context.idempotencyKey);
      }),
    );
    await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(sent).toEqual([]);
  });

  it.each([SelfDeadlockError, IdempotencyReentrantError])('tests errors against %p', (type) => {
    expect([new type('x', {}) instanceof type, new Error('x') instanceof type]).toEqual([true, false]);
    expect(warningsAbout(type.name)).toHaveLength(1);
  });

  it('has the checks of its own fence called', async () => {
    const reject = (key: string) => {
      throw new Error(`not here: ${key}`);
    };
    locks.fences.add({
      raise: async () => undefined,
      beforeAcquire: ({ key }) => reject(key),
      requireOutside: reject,
    });
    const work = jest.fn();
    await expect(locks.withLock('a', {}, work)).rejects.toThrow('not here: a');
    await expect(idempotency.runOnce('b', {}, work)).rejects.toThrow('not here: b');
    expect(work).not.toHaveBeenCalled();
  });

  it('chooses its tables, and finds the manager of its transaction', async () => {
    const database = await databases.sqlite.start();
    const source = await database.connect();
    const recordTables = () => source.query(`SELECT 1 FROM sqlite_master WHERE name = 'idempotency_record'`);
    try {
      await createLockTables(source, { idempotency: false });
      expect(await recordTables()).toHaveLength(0);
      await createLockTables(source, { idempotency: true });
      expect(await recordTables()).toHaveLength(1);
      expect(dropLockTablesSql('sqlite', { idempotency: false }).join()).not.toContain('idempotency_record');
      guardDataSource(source, locks);
      expect(await source.transaction(async (manager) => transactionManager() === manager)).toBe(true);
      expect(() => transactionManager()).toThrow('no transaction is open');
      expect(warningsAbout('transactionManager()')).toEqual([
        expect.stringMatching(/@CurrentManager.*queue/),
      ]);
    } finally {
      await source.destroy();
      await database.stop();
    }
  });
});

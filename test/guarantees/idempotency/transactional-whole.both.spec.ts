import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import type { Attempt } from 'nestjs-distributed-lock';
import { managerOf, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { codeOf, effect, TransactionalPlace, write, type Replica } from './transactional-place.js';
import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';

const SLOW_MS = 50;
const SLOW = { postgres: 'SELECT pg_sleep(0.05)', mysql: 'SELECT sleep(0.05)', sqlite: 'SELECT 1' };

/** So many times does a write on SQLite give way to other work. */
const STEPS_OF_A_WRITE = 20;

/** Each would end the transaction in the middle of the body. */
const ENDS: Readonly<Record<keyof typeof SLOW, readonly string[]>> = {
  postgres: ['COMMIT', 'END', 'ROLLBACK', "PREPARE TRANSACTION 'x'"],
  mysql: ['COMMIT', 'ROLLBACK', 'BEGIN', 'CREATE TABLE made (n int)', 'ALTER TABLE effect ADD n int'],
  sqlite: ['COMMIT', 'ROLLBACK'],
};

describeOnEachDatabase('what a transactional call writes', (start, dialect) => {
  let place: TransactionalPlace;
  let replica: Replica;

  beforeAll(async () => {
    place = await TransactionalPlace.on(await start());
    replica = await place.replica();
  });
  afterAll(() => place.stop());

  describe.each(['first', 'inside'] as const)('that is claimed %s', (claim) => {
    const transactional = { claim };
    let key: string;
    beforeEach(() => (key = `${claim} ${randomUUID()}`));
    const call = (work: (attempt: Attempt) => Promise<unknown>): Promise<string> =>
      codeOf(replica.service.runOnce(key, { transactional }, work));

    /** Sends a statement whose response arrives only when the call has failed. */
    const outlast = async (manager: { query(sql: string): Promise<unknown> }): Promise<void> => {
      await manager.query(SLOW[dialect]);
      if (dialect === 'sqlite') await sleep(SLOW_MS); // it has no slow statement
    };

    it('goes with its failure, also what a branch of it goes on to write, at whatever step of that it comes', async () => {
      for (let steps = 0; steps < STEPS_OF_A_WRITE; steps += 1) {
        key = `${claim} ${randomUUID()}`;
        let branch!: Promise<string>;
        const failing = call(async (attempt) => {
          const manager = managerOf(attempt);
          const goOn = async (): Promise<void> => {
            for (let nr = 0; nr < 8; nr += 1) await write(manager, key, `branch ${nr}`);
          };
          branch = codeOf(goOn());
          await write(manager, key, 'first');
          for (let step = 0; step < steps; step += 1) await Promise.resolve();
          throw new Error('no');
        });
        expect(await failing).toBe('no');
        expect(await branch).toBe('OUTSIDE_TRANSACTION');
        expect(await place.effectsOf(key)).toEqual([]);
      }
    });

    it('goes with its failure, also what was under way when that came', async () => {
      let branch!: Promise<string>;
      const failing = call((attempt) => {
        const manager = managerOf(attempt);
        const goOn = async (): Promise<void> => {
          await outlast(manager);
          await write(manager, key, 'late');
        };
        branch = codeOf(goOn());
        return Promise.reject(new Error('no'));
      });
      expect(await failing).toBe('no');
      expect(await branch).toBe('OUTSIDE_TRANSACTION');
      expect(await place.effectsOf(key)).toEqual([]);
    });

    it('stays after a failure when it says so', async () => {
      const branches: Promise<void>[] = [];
      await call(() => {
        const manager = replica.dataSource;
        const later = unfenced('a trail', () => outlast(manager).then(() => write(manager, key, 'trail')));
        branches.push(later);
        return Promise.reject(new Error('no'));
      });
      await Promise.all(branches);
      expect(await place.effectsOf(key)).toEqual(['trail']);
    });

    // On SQLite there is no beside.
    if (dialect !== 'sqlite')
      it('gives a warning, once, when work with a transaction of its own goes beside it and stays', async () => {
        const own = await place.replica(); // which has not warned yet
        const warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
        const failing = own.service.runOnce(key, { transactional }, async (attempt) => {
          await effect(key, 'taken back')(attempt);
          for (const name of ['one', 'two'])
            await own.dataSource.transaction((manager) => write(manager, key, name));
          throw new Error('no');
        });
        expect(await codeOf(failing)).toBe('no');
        const warnings = warningsIn(warn, 'WRITE_IN_OWN_TRANSACTION');
        warn.mockRestore();
        expect(await place.effectsOf(key)).toEqual(['one', 'two']);
        expect(warnings).toEqual([expect.stringMatching(/went past the transaction.*keepContext\(queue\)/)]);
      });

    if (dialect !== 'sqlite')
      it('gives a warning, once, if unfenced() sends it through a transaction that began before the call', async () => {
        const { dataSource, service } = await place.replica(); // which has not warned yet
        const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
        await dataSource.transaction((outer) =>
          service.runOnce(key, { transactional }, () =>
            unfenced('a log entry', () => write(outer, key, 'one').then(() => write(outer, key, 'two'))),
          ),
        );
        const warnings = warningsIn(warn, 'WRITE_IN_OLDER_TRANSACTION');
        warn.mockRestore();
        expect(await place.effectsOf(key)).toEqual(['one', 'two']);
        expect(warnings).toHaveLength(1);
      });

    it.each(ENDS[dialect])('is not cut in two by %s', async (sql) => {
      const cut = call(async (attempt) => {
        await effect(key, 'before')(attempt);
        await managerOf(attempt).query(sql);
        await effect(key, 'after')(attempt);
      });
      expect(await cut).toBe('OUTSIDE_TRANSACTION');
      expect(await place.effectsOf(key)).toEqual([]);
      const dropped = call(async (attempt) => {
        await effect(key, 'before')(attempt);
        await codeOf(managerOf(attempt).query(sql));
        return effect(key, 'after')(attempt);
      });
      expect(await dropped).toBe('resolved: "after"');
      expect(await place.effectsOf(key)).toEqual(['after', 'before']);
    });

    it('goes in savepoints with what is caught of it', async () => {
      const body = call(async (attempt) => {
        await effect(key, 'kept')(attempt);
        const inner = managerOf(attempt).transaction(async (manager) => {
          await write(manager, key, 'dropped');
          throw new Error('no');
        });
        expect(await codeOf(inner)).toBe('no');
        return 'done';
      });
      expect(await body).toBe('resolved: "done"');
      expect(await place.effectsOf(key)).toEqual(['kept']);
    });

    if (dialect === 'postgres')
      it('is not said to be done when a failed statement of it was dropped (25P02)', async () => {
        const dropping = call(async (attempt) => {
          await effect(key)(attempt);
          await codeOf(managerOf(attempt).query('SELECT nothing'));
        });
        expect(await dropping).toBe('25P02');
        expect(await place.effectsOf(key)).toEqual([]);
        expect(await replica.service.inspect(key)).toMatchObject({ state: 'absent' });
      });

    it('can be written by the same connection of the pool, after a call whose attempt to end the transaction was rejected', async () => {
      await call((attempt) => managerOf(attempt).query('ROLLBACK'));
      await write(replica.dataSource, key, 'by itself');
      expect(await call(effect(key))).toBe('resolved: "effect"');
      expect(await place.effectsOf(key)).toEqual(['by itself', 'effect']);
    });
  });
});

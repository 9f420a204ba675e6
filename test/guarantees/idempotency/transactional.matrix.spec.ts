import { randomUUID } from 'node:crypto';

import type { Attempt, TransactionalOptions } from 'nestjs-distributed-lock';
import { managerOf, unfenced } from 'nestjs-distributed-lock/typeorm';
import type { EntityManager } from 'typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { elsewhere } from '../../support/owners.js';
import { codeOf, effect, TransactionalPlace, write, type Replica } from './transactional-place.js';

const MODES: readonly Required<TransactionalOptions>['claim'][] = ['first', 'inside'];

const ROUNDS = 5;
/** Long enough that no call times out on a slow machine. */
const LONG_WAIT_MS = 60_000;
/** A command may take a third of it. */
const SHORT_LEASE_MS = 300;

describeOnEachDatabase('a call with its record in its own transaction', (start, dialect) => {
  let place: TransactionalPlace;
  let replica: Replica;
  let other: Replica;

  beforeAll(async () => {
    place = await TransactionalPlace.on(await start());
    replica = await place.replica();
    other = await place.replica();
  });
  afterAll(() => place.stop());

  describe.each(MODES)('that is claimed %s', (claim) => {
    const transactional = { claim };
    let key: string;
    beforeEach(() => (key = `${claim} ${randomUUID()}`));

    it('commits effect and record together, and gives retries the result of the first', async () => {
      expect(await replica.service.runOnce(key, { transactional }, effect(key, 'one'))).toBe('one');
      expect(await other.service.runOnce(key, { transactional }, effect(key, 'two'))).toBe('one');
      expect(await place.effectsOf(key)).toEqual(['one']);
      expect(await replica.service.inspect(key)).toMatchObject({ state: 'done', outcome: 'value' });
    });

    it('rolls the effect back when the body fails, and runs again as the next attempt', async () => {
      const attempts: number[] = [];
      const failing = replica.service.runOnce(key, { transactional }, async (attempt) => {
        attempts.push(attempt.attempt);
        await effect(key)(attempt);
        throw new Error('no');
      });
      expect(await codeOf(failing)).toBe('no');
      expect(await place.effectsOf(key)).toEqual([]);
      await other.service.runOnce(key, { transactional }, async (attempt) => {
        attempts.push(attempt.attempt);
        await effect(key)(attempt);
      });
      expect(await place.effectsOf(key)).toEqual(['effect']);
      expect(attempts).toEqual([1, 2]);
    });

    it('stores a final error, without the effect', async () => {
      const finalErrors = {
        describe: (error: unknown) => (error as Error).message,
        revive: (message: unknown) => new Error(`again: ${String(message)}`),
      };
      const options = { transactional, finalErrors };
      const declined = async (attempt: Attempt): Promise<never> => {
        await effect(key)(attempt);
        throw new Error('declined');
      };
      expect(await codeOf(replica.service.runOnce(key, options, declined))).toBe('declined');
      expect(await codeOf(other.service.runOnce(key, options, effect(key)))).toBe('again: declined');
      expect(await place.effectsOf(key)).toEqual([]);
    });

    it('completes the record with the last statement before COMMIT', async () => {
      const statements: string[] = [];
      const watched = await place.replica({}, (dataSource) => {
        dataSource.subscribers.push({ beforeQuery: ({ query }) => void statements.push(query) });
      });
      await watched.service.runOnce(key, { transactional }, effect(key));
      const commit = statements.lastIndexOf('COMMIT');
      expect(statements[commit - 1]).toMatch(/UPDATE \W?idempotency_record\W? SET [^;]*state = 'done'/);
      expect(statements.slice(commit + 1).filter((statement) => !statement.startsWith('SET '))).toEqual([]);
    });

    const writeBeside = () =>
      replica.service.runOnce(key, { transactional }, async (attempt) => {
        await write(managerOf(attempt), key, 'inside');
        await write(replica.dataSource, key, 'beside');
      });

    if (dialect === 'sqlite')
      it('includes every write, because all share one connection', async () => {
        await writeBeside();
        expect(await place.effectsOf(key)).toEqual(['beside', 'inside']);
      });
    else
      it('rejects a write outside its transaction, unless that is declared as intended', async () => {
        await expect(writeBeside()).rejects.toMatchObject({
          code: 'OUTSIDE_TRANSACTION',
          message: expect.stringMatching(/@CurrentManager\(\) manager.*keepContext\(queue\)/) as string,
        });
        expect(await place.effectsOf(key)).toEqual([]);
        await replica.service.runOnce(key, { transactional }, async (attempt) => {
          await write(managerOf(attempt), key, 'inside');
          await unfenced('an audit trail', () => write(replica.dataSource, key, 'beside'));
          await replica.dataSource.query('SELECT k FROM effect');
        });
        expect(await place.effectsOf(key)).toEqual(['beside', 'inside']);
      });

    if (dialect !== 'sqlite')
      it('lets pass what has a lock or a transaction of its own: a queue may have started it there', async () => {
        const { dataSource, locks, service } = replica;
        const failing = service.runOnce(key, { transactional }, async (attempt) => {
          await write(managerOf(attempt), key, 'of the call');
          await dataSource.transaction((own) => write(own, key, 'in its own transaction'));
          await locks.withLock(key, {}, () => write(dataSource, key, 'under its own lock'));
          throw new Error('no');
        });
        expect(await codeOf(failing)).toBe('no');
        expect(await place.effectsOf(key)).toEqual(['in its own transaction', 'under its own lock']);
      });

    describe.each(['transactional', 'plain'])('with a %s call in an open transaction', (kind) => {
      const options = kind === 'plain' ? {} : { transactional };
      /** Its claim, in a statement of its own, would wait for the file. */
      const waitsForFile = dialect === 'sqlite' && !(kind === 'transactional' && claim === 'inside');
      const leaseMs = waitsForFile ? SHORT_LEASE_MS : undefined;
      const rejection = waitsForFile ? 'STORE_UNAVAILABLE' : 'LOCK_INSIDE_TRANSACTION';

      if (kind === 'transactional' || waitsForFile)
        it('rejects the writes of that call in it, and leaves the call free for a retry', async () => {
          const inner = `${key} inner`;
          const noWait = { ...options, leaseMs, waitMs: 0, outageWaitMs: 0 };
          const writeInto = async (manager: EntityManager): Promise<string[]> => {
            const direct = (): Promise<void> => write(manager, key, 'inner');
            const inSavepoint = (): Promise<void> =>
              manager.transaction((savepoint) => write(savepoint, key, 'inner'));
            return [
              await codeOf(replica.service.runOnce(inner, noWait, direct)),
              await codeOf(replica.service.runOnce(inner, noWait, inSavepoint)),
            ];
          };
          expect(await replica.dataSource.transaction(writeInto)).toEqual([rejection, rejection]);
          const call = replica.service.runOnce(key, { transactional }, (attempt) =>
            writeInto(managerOf(attempt)),
          );
          expect(await call).toEqual([rejection, rejection]);
          expect(await place.effectsOf(key)).toEqual([]);
          expect(await replica.service.runOnce(inner, options, () => 'done')).toBe('done');
        });

      if (dialect !== 'sqlite')
        it('lets that stand by itself, also when the transaction is rolled back', async () => {
          const around = replica.dataSource.transaction(async (manager) => {
            await write(manager, key, 'around');
            await replica.service.runOnce(key, options, ({ manager: own }) =>
              write((own as EntityManager | undefined) ?? replica.dataSource, key, 'call'),
            );
            throw new Error('no');
          });
          expect(await codeOf(around)).toBe('no');
          expect(await place.effectsOf(key)).toEqual(['call']);
          expect(await replica.service.inspect(key)).toMatchObject({ state: 'done' });
        });
    });

    it('rejects a duplicate immediately as in progress, and gives the result to one that waits', async () => {
      // On SQLite, a claim inside the transaction makes the duplicate wait for the only writer.
      const isImmediate = dialect !== 'sqlite' || claim === 'first';
      let repeated!: Promise<string>;
      let waiting!: Promise<unknown>;
      await replica.service.runOnce(key, { transactional, waitMs: 0 }, async (attempt) => {
        const call = (waitMs: number): Promise<unknown> =>
          elsewhere(() => other.service.runOnce(key, { transactional, waitMs }, effect(key, 'two')));
        repeated = codeOf(call(0));
        if (isImmediate) await repeated;
        waiting = call(LONG_WAIT_MS);
        waiting.catch(() => undefined);
        return effect(key, 'one')(attempt);
      });
      expect(await waiting).toBe('one');
      expect(['IDEMPOTENCY_IN_PROGRESS', ...(isImmediate ? [] : ['resolved: "one"'])]).toContain(
        await repeated,
      );
      expect(await place.effectsOf(key)).toEqual(['one']);
    });

    it('has one winner among callers that race, round after round', async () => {
      for (let round = 0; round < ROUNDS; round += 1) {
        const raced = `${key} ${round}`;
        const calls = Array.from({ length: 8 }, (_, nr) =>
          (nr % 2 ? replica : other).service.runOnce(
            raced,
            { transactional, waitMs: LONG_WAIT_MS },
            effect(raced, `${nr}`),
          ),
        );
        const results = new Set(await Promise.all(calls));
        expect(results.size).toBe(1);
        expect(await place.effectsOf(raced)).toEqual([...results]);
      }
    });
  });
});

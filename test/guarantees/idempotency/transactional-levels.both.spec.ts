import { randomUUID } from 'node:crypto';

import {
  IdempotencyService,
  type Attempt,
  type IdempotencyStore,
  type IsolationLevel,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { managerOf } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { elsewhere } from '../../support/owners.js';
import { bareStore } from '../../support/bare-store.js';
import { codeOf, effect, TransactionalPlace, type Replica } from './transactional-place.js';

const LEVELS: Readonly<Record<string, readonly IsolationLevel[]>> = {
  postgres: ['READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'],
  mysql: ['READ UNCOMMITTED', 'READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'],
  sqlite: ['SERIALIZABLE'],
};

/** Takes the snapshot, and no lock that a claim would wait for. */
const ANY_READ = 'SELECT count(*) AS n FROM lock_lease';

/** As its owner sees it. In the database it ends after {@link SHORT_MS}, so that the tests need not wait for it. */
const LEASE_MS = 60_000;
const SHORT_MS = 50;

/** A call that renews when the test says so, and whose lease is over in the store while its owner is at work. */
class OutlastedLease {
  readonly clock = new ManualClock();
  readonly service: IdempotencyService;
  readonly #renewals: Promise<unknown>[] = [];

  constructor({ store, locks }: Replica) {
    this.service = new IdempotencyService({
      store: this.#withShortLeases(store),
      fences: locks.fences,
      clock: this.clock,
    });
  }

  /** Resolves with the number of renewals that have been sent and have a response. */
  async renewals(): Promise<number> {
    await this.clock.advance(LEASE_MS / 3);
    await Promise.all(this.#renewals);
    return this.#renewals.length;
  }

  #withShortLeases(store: IdempotencyStore): IdempotencyStore {
    return {
      ...bareStore(store),
      transactions: store.transactions,
      claim: (claim, timeoutMs) => store.claim({ ...claim, leaseMs: SHORT_MS }, timeoutMs),
      renew: (renewal, timeoutMs) => {
        const response = store.renew({ ...renewal, leaseMs: SHORT_MS }, timeoutMs);
        this.#renewals.push(response);
        return response;
      },
    };
  }
}

/** InnoDB looks at its transactions for this table every tenth of a second at most. */
const SHOWN_AFTER_S = 0.2;
const LEVEL_IN_FORCE = {
  postgres: 'SHOW transaction_isolation',
  mysql:
    'SELECT trx_isolation_level FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = CONNECTION_ID()',
  sqlite: null,
};

describeOnEachDatabase('a transactional call at its level of isolation', (start, dialect, kind) => {
  let place: TransactionalPlace;
  let owner: Replica;
  let successor: Replica;

  beforeAll(async () => {
    place = await TransactionalPlace.on(await start());
    owner = await place.replica();
    successor = await place.replica();
  });
  afterAll(() => place.stop());

  if (dialect === 'postgres')
    it('completes a long body also where the level is the default of the database', async () => {
      const setDefault = (change: string): Promise<unknown> =>
        place.plain.query(
          `DO $$ BEGIN EXECUTE format('ALTER DATABASE %I ${change}', current_database()); END $$`,
        );
      await setDefault('SET default_transaction_isolation = serializable');
      const replica = await place.replica();
      const lease = new OutlastedLease(replica);
      const key = randomUUID();
      const options = { transactional: true, leaseMs: LEASE_MS };
      const level = await lease.service.runOnce(key, options, async (attempt) => {
        await managerOf(attempt).query(ANY_READ);
        expect(await lease.renewals()).toBe(0);
        await effect(key)(attempt);
        return managerOf(attempt).query<unknown>('SHOW transaction_isolation');
      });
      await setDefault('RESET default_transaction_isolation');
      expect(level).toEqual([{ transaction_isolation: 'serializable' }]);
      expect(await place.effectsOf(key)).toEqual(['effect']);
    });

  if (dialect !== 'sqlite') {
    const READ_COMMITTED = { isolation: 'READ COMMITTED' } as const;
    const REPEATABLE_READ = { isolation: 'REPEATABLE READ' } as const;

    it.each([
      ['the defaults', { transactional: true }, true],
      ['REPEATABLE READ', { transactional: REPEATABLE_READ }, dialect === 'mysql'],
      ['the advice READ COMMITTED', { transactional: READ_COMMITTED }, true],
      ['the advice of a longer lease', { transactional: REPEATABLE_READ, leaseMs: 2 * LEASE_MS }, true],
    ] as const)(
      'keeps a retry from taking over a long call, where it can, with %s',
      async (_, options, isKept) => {
        const key = randomUUID();
        const clock = new ManualClock();
        const renew = jest.fn(owner.store.renew.bind(owner.store));
        const store = { ...bareStore(owner.store), transactions: owner.store.transactions, renew };
        const service = new IdempotencyService({ store, fences: owner.locks.fences, clock });
        await service.runOnce(key, { leaseMs: LEASE_MS, ...options }, async (attempt) => {
          await managerOf(attempt).query(ANY_READ);
          for (let thirds = 0; thirds < 4; thirds += 1) {
            await clock.advance(LEASE_MS / 3);
            await Promise.all(renew.mock.results.map(({ value }) => value as Promise<unknown>));
          }
          if (attempt.signal.aborted) await place.lapse(); // the server does not follow the manual clock
          await codeOf(
            elsewhere(() => successor.service.runOnce(key, { ...options, waitMs: 0 }, effect(key, 'retry'))),
          );
          return effect(key, 'first')(attempt);
        });
        expect(await place.effectsOf(key)).toEqual([isKept ? 'first' : 'retry']);
      },
    );

    it('ends a call that hangs, and lets its retry commit', async () => {
      const key = randomUUID();
      const hanging = owner.service.runOnce(key, { transactional: true, leaseMs: 3_000 }, async (attempt) => {
        await effect(key, 'first')(attempt);
        await new Promise(() => undefined);
      });
      await expect(hanging).rejects.toMatchObject({ name: 'SessionEndedError' });
      await successor.service.runOnce(key, { transactional: true }, effect(key, 'retry'));
      expect(await place.effectsOf(key)).toEqual(['retry']);
    });
  }

  describe.each(LEVELS[dialect] ?? [])('%s', (isolation) => {
    const transactional = { isolation };
    const isRenewed = dialect === 'mysql' || isolation.startsWith('READ');
    let key: string;
    beforeEach(() => (key = `${isolation} ${randomUUID()}`));

    const level = LEVEL_IN_FORCE[dialect];
    if (level === null)
      it('is accepted', async () => {
        expect(await owner.service.runOnce(key, { transactional }, effect(key))).toBe('effect');
      });
    else
      it('begins at that level', async () => {
        const rows = await owner.service.runOnce(key, { transactional }, async (attempt) => {
          await effect(key)(attempt);
          if (dialect === 'mysql') await managerOf(attempt).query(`SELECT sleep(${SHOWN_AFTER_S})`);
          return managerOf(attempt).query<object[]>(level);
        });
        const found = String(Object.values(rows[0] ?? {})[0]);
        expect(found.toUpperCase()).toBe(isolation);
      });

    it('completes a body that outlasts its lease, whose snapshot is then older than a renewal', async () => {
      const lease = new OutlastedLease(owner);
      const options = { transactional, leaseMs: LEASE_MS };
      const body = async (attempt: Attempt): Promise<string> => {
        await managerOf(attempt).query(ANY_READ);
        expect(await lease.renewals()).toBe(isRenewed ? 1 : 0); // else it could not complete its row
        while ((await successor.service.inspect(key))?.state !== 'lapsed')
          await managerOf(attempt).query(ANY_READ);
        return effect(key)(attempt);
      };
      expect(await lease.service.runOnce(key, options, body)).toBe('effect');
      expect(await place.effectsOf(key)).toEqual(['effect']);
    });

    if (kind === 'mariadb')
      it('completes a renewed record under innodb_snapshot_isolation', async () => {
        const lease = new OutlastedLease(owner);
        await lease.service.runOnce(key, { transactional, leaseMs: LEASE_MS }, async (attempt) => {
          await managerOf(attempt).query('SET SESSION innodb_snapshot_isolation = ON');
          await managerOf(attempt).query(ANY_READ);
          expect(await lease.renewals()).toBe(1);
          return effect(key)(attempt);
        });
        expect(await place.effectsOf(key)).toEqual(['effect']);
      });

    if (dialect === 'sqlite') return; // the file lock prevents a takeover

    it('rolls back an owner whose record was taken over, and gives it the result of its successor', async () => {
      const first = owner.service.runOnce(key, { transactional }, async (attempt) => {
        await managerOf(attempt).query(ANY_READ);
        await effect(key, 'first')(attempt);
        await place.lapse();
        await elsewhere(() => successor.service.runOnce(key, { transactional }, effect(key, 'second')));
        return 'first';
      });
      expect(await first).toBe('second');
      expect(await place.effectsOf(key)).toEqual(['second']);
    });

    it('reports an unknown outcome to an owner whose successor is running, and commits none of its writes', async () => {
      let finish!: () => void;
      const finished = new Promise<void>((resolve) => (finish = resolve));
      let second!: Promise<string>;
      const first = owner.service.runOnce(key, { transactional }, async (attempt) => {
        await effect(key, 'first')(attempt);
        await place.lapse();
        await new Promise<void>((begun) => {
          const body = async (): Promise<string> => (begun(), await finished, 'second');
          second = elsewhere(() => successor.service.runOnce(key, { onCrash: 'rerun' }, body));
        });
        return 'first';
      });
      expect(await codeOf(first)).toMatch(/^(?:IDEMPOTENCY_LEASE_LOST)$/);
      expect(/Set leaseMs above .* 'READ COMMITTED'/.test(await first.catch(String))).toBe(!isRenewed);
      finish();
      expect(await second).toBe('second');
      expect(await place.effectsOf(key)).toEqual([]);
    });
  });
});

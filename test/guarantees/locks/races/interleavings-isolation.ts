import { unfenced } from 'nestjs-distributed-lock/typeorm';

import { type DatabaseKind, describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { orders, Stage, type Played, type WayOfWorking } from './interleavings-steps.js';
import { Invoice } from '../../../support/invoices.js';
import { Owners, type Owner } from '../../../support/owners.js';
import { waitingSessionsOf } from '../../../support/waiting-sessions.js';

/** The isolation levels to test on one kind of database, and how they behave. */
interface Setting {
  readonly levels: readonly WayOfWorking['isolation'][];
  /**
   * The levels at which the database itself rejects a write to a row that has changed since the transaction read it.
   */
  readonly safeInside: readonly WayOfWorking['isolation'][];
}

const SETTINGS: Readonly<Record<TestDatabase['dialect'], Setting>> = {
  sqlite: { levels: ['SERIALIZABLE'], safeInside: ['SERIALIZABLE'] },
  postgres: {
    levels: ['READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'],
    safeInside: ['REPEATABLE READ', 'SERIALIZABLE'],
  },
  mysql: {
    levels: ['READ UNCOMMITTED', 'READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'],
    safeInside: ['SERIALIZABLE'],
  },
};
/** The errors that a stale owner may get: its token or its snapshot is stale. */
const REJECTIONS = ['FENCED_OUT', '40001', 'ER_LOCK_DEADLOCK'];

const DEFAULT_LEVEL = { sqlite: 'SERIALIZABLE', postgres: 'READ COMMITTED', mysql: 'REPEATABLE READ' };

/**
 * Defines the interleaving tests. The part `basic` covers a read inside `transaction()` at the database's default
 * isolation level, and `remaining` covers all other combinations.
 */
export function describeInterleavings(part: 'basic' | 'remaining', kinds: readonly DatabaseKind[]): void {
  describeOnDatabases(
    kinds,
    'All 35 interleavings of two owners that acquire, read, write and commit',
    (start, dialect) => {
      const setting = SETTINGS[dialect];
      let owners: Owners;
      let control: Owner;
      let stage: Stage;
      let lastId = 0;

      beforeAll(async () => {
        owners = await Owners.on(await start());
        control = await owners.add();
        stage = new Stage(
          owners,
          { A: await owners.add(), B: await owners.add() },
          waitingSessionsOf(dialect, control.dataSource),
        );
      });
      afterAll(() => owners.stop());

      async function playAll(way: WayOfWorking): Promise<(Played & { readonly order: string })[]> {
        const played = [];
        for (const order of orders()) {
          const id = `${++lastId}`;
          await unfenced('a row that is there', () => control.repository(Invoice).insert({ id, status: '' }));
          played.push({ order, ...(await stage.play(order, way, id)) });
        }
        return played;
      }

      for (const isolation of setting.levels) {
        const isFresh = dialect === 'sqlite' || isolation.startsWith('READ');
        const begins = isFresh ? 'and reads before the lock' : 'before the lock';
        if ((dialect === 'postgres' && isFresh) === (part === 'basic'))
          it(`leave the row of a serial run, at ${isolation}, if the transaction begins ${begins}`, async () => {
            const played = await playAll({ isolation, reads: 'inside', begins, guards: true });
            expect(played.filter(({ row, committed }) => row !== committed)).toEqual([]);
            expect(played[0]).toMatchObject({ order: 'AAAABBBB', row: 'AB' });
            const lost = played.filter(
              ({ committed, failures }) => !committed.endsWith('B') && !failures.includes('ER_LOCK_DEADLOCK'),
            );
            expect(lost).toEqual([]);
            expect(
              played.flatMap(({ failures }) => failures).filter((code) => !REJECTIONS.includes(code)),
            ).toEqual([]);
          });

        for (const reads of ['inside', 'before'] as const) {
          const isBasic = isolation === DEFAULT_LEVEL[dialect] && reads === 'inside';
          for (const begins of ['transaction()', 'fencedTransaction()'] as const) {
            if ((isBasic && begins === 'transaction()') !== (part === 'basic')) continue;
            it(`leave the row of a serial run, at ${isolation}, read ${reads} ${begins}`, async () => {
              const played = await playAll({ isolation, reads, begins, guards: true });
              expect(played.filter(({ row, committed }) => row !== committed)).toEqual([]);
              // The newest owner, B, must commit last. The exception is SERIALIZABLE, where both owners read under
              // share locks and B can lose the resulting deadlock.
              const isExpected = ({ committed, failures }: Played): boolean =>
                committed.endsWith('B') ||
                (isolation === 'SERIALIZABLE' && failures[1] === 'ER_LOCK_DEADLOCK');
              expect(played.filter((each) => !isExpected(each))).toEqual([]);
              expect(played[0]).toMatchObject({ order: 'AAAABBBB', row: 'AB' });
              const said = played.flatMap(({ failures }) => failures);
              expect(said.filter((code) => !REJECTIONS.includes(code))).toEqual([]);
              expect(said.length).toBeGreaterThan(10);
            });
          }

          if (part === 'basic' || (reads === 'before' && isolation !== 'SERIALIZABLE')) continue;
          const safe = reads === 'inside' && setting.safeInside.includes(isolation);
          const what = safe ? 'need no guards' : 'lose updates without guards';
          it(`${what}, at ${isolation}, read ${reads} transaction()`, async () => {
            const played = await playAll({ isolation, reads, begins: 'transaction()', guards: false });
            const lost = played.filter(({ row, committed }) => row.length < committed.length);
            expect(lost.slice(0, 6)).toHaveLength(safe ? 0 : 6);
          });
        }
      }
    },
  );
}

// Generated methods that fail at their end, and run again. `WRITE_BEFORE_STEP` must name those whose write is repeated.
import { type Attempt, IdempotencyService, LockService } from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  fencedTransaction,
  guardDataSource,
  LockTokenColumn,
  typeormIdempotencyStore,
  typeormStore,
} from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { describeOnEachDialect } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';
import { programCount } from '../../../support/suites.js';
import { WITH_KEYS } from './provider.js';
import { collectWarnings } from './warnings.js';

@Entity('account')
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn('varchar') id!: string;
  @LockTokenColumn() lockToken!: number;
}

@Entity('credit')
class Credit {
  @PrimaryColumn('int') id!: number;
  @Column('text') name!: string;
}

type Action = (attempt: Attempt, name: string) => Promise<unknown>;

const warnings = collectWarnings();
const pick = <T>(choices: readonly T[]): T => choices[Math.floor(Math.random() * choices.length)]!;

describeOnEachDialect('a method with steps, whose stores use its own DataSource', (start, dialect) => {
  const opened = new Opened();

  async function setUp() {
    const database = opened.server(await start());
    const dataSource = await database.connect({ entities: [Account, Credit], synchronize: true });
    await createLockTables(dataSource);
    await createLockTables(dataSource, { only: 'journal' });
    const locks = new LockService({
      stores: { default: typeormStore({ dataSource }) },
    });
    guardDataSource(dataSource, locks);
    const store = typeormIdempotencyStore({ dataSource });
    const calls = new IdempotencyService({ store, locks, namespace: 'shop' });
    opened.atEnd(() => calls.close(5_000).then(() => locks.close(5_000)));

    let lastId = 0;
    const credit = async (name: string, manager: unknown = dataSource.manager) =>
      void (await (manager as EntityManager).insert(Credit, { id: (lastId += 1), name }));
    const locked = (name: string, work: () => unknown) => locks.withLock(`account:${name}`, work);
    const step: Action = (attempt, name) => attempt.step(name, {}, () => 1, WITH_KEYS);
    const book: Action = (attempt, name) => attempt.transaction(name, (manager) => credit(name, manager));
    const actions: Record<string, Action> = {
      // The first lock also runs the guard's self-test.
      lock: (_, name) => locked(name, () => undefined),
      step,
      book,
      'locked booking': (attempt, name) => locked(name, () => book(attempt, name)),
      'booking beside a step': (attempt, name) => Promise.all([step(attempt, name), book(attempt, name)]),
      'write in a step': (attempt, name) => attempt.step(name, {}, () => credit(name), WITH_KEYS),
      read: () => dataSource.manager.count(Account),
      'fenced read': (_, name) => locked(name, () => fencedTransaction((manager) => manager.count(Account))),
      'inner call': (_, name) => calls.runOnce(name, {}, () => credit(name)),
      'inner booking': (_, name) => calls.runOnce(name, {}, (inner) => book(inner, name)),
      'inner transactional call': (_, name) =>
        calls.runOnce(name, { transactional: true }, ({ manager }) => credit(name, manager)),
      write: (_, name) => credit(name),
      'locked write': (_, name) => locked(name, () => credit(name)),
      'write in a transaction': (_, name) => dataSource.transaction((manager) => credit(name, manager)),
      'write beside a step': (attempt, name) => {
        const written = Promise.resolve().then(() => credit(name));
        return Promise.all([attempt.step(name, {}, () => written, WITH_KEYS), written]);
      },
    };

    async function outcomeOf(program: readonly string[], id: string) {
      const run = (end: () => unknown) =>
        calls.runOnce(id, {}, async (attempt) => {
          for (const [index, action] of program.entries()) await actions[action]!(attempt, `${id}-${index}`);
          return end();
        });
      warnings.length = 0;
      await dataSource.query('DELETE FROM credit');
      const failure = new Error('The event bus is down');
      await expect(run(() => Promise.reject(failure))).rejects.toMatchObject({ cause: failure });
      const countWarnings = () => warnings.filter((code) => code === 'WRITE_BEFORE_STEP').length;
      const inFirstRun = countWarnings();
      await run(() => undefined);
      const names = (await dataSource.manager.find(Credit)).map(({ name }) => name);
      return { isRepeated: new Set(names).size < names.length, counts: [inFirstRun, countWarnings()] };
    }
    return { actions: Object.keys(actions), outcomeOf };
  }

  it('warns once, in its first run, if and only if its rerun repeats a write', async () => {
    const { actions, outcomeOf } = await setUp();
    const generated = Array.from({ length: programCount({ short: 4, full: 20 }) }, () => {
      const program = [pick(actions), pick(actions), pick(actions)];
      program.splice(pick([0, 1, 2, 3]), 0, pick(['step', 'book']));
      return program;
    });
    const misjudged: object[] = [];
    const verdicts = new Set<boolean>();
    for (const [index, program] of [...actions.map((last) => ['step', last]), ...generated].entries()) {
      const { isRepeated, counts } = await outcomeOf(program, `${dialect}${index}`);
      verdicts.add(isRepeated);
      if (counts.some((count) => count !== Number(isRepeated)))
        misjudged.push({ program: program.join(', '), isRepeated });
    }
    expect([misjudged, verdicts.size]).toEqual([[], 2]);
  });
});

// Generates the programs in which a transactional call starts a statement beside its transaction, and compares each with
// a model. It then applies the advice of the warnings to the same program.
import { setTimeout as sleep } from 'node:timers/promises';

import { managerOf, unfenced } from 'nestjs-distributed-lock/typeorm';
import { type EntityManager, EntitySchema } from 'typeorm';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnDatabases } from '../../support/databases.js';
import { until } from '../../support/eventually.js';
import { TransactionalPlace, write } from './transactional-place.js';

const Note = new EntitySchema<{ id: string; n: number }>({
  name: 'note',
  columns: { id: { type: String, primary: true }, n: { type: Number } },
});
const CODES = [
  'READ_BYPASSED_TRANSACTION',
  'WRITE_OUTLIVED_TRANSACTION',
  'WRITE_IN_OWN_TRANSACTION',
] as const;

/** The table begins with the row `old`. Each write adds 1 to the sum of its column `n`. */
const STATEMENTS = {
  read: (manager) => manager.existsBy(Note, { id: 'old' }),
  insert: (manager) => manager.insert(Note, { id: 'new', n: 1 }),
  'save of a new row': (manager) => manager.save(Note, { id: 'new', n: 1 }),
  update: (manager) => manager.update(Note, 'old', { n: 1 }),
  upsert: (manager) => manager.upsert(Note, { id: 'old', n: 1 }, ['id']),
  'save of a new and an old row': (manager) =>
    manager.save(Note, [
      { id: 'new', n: 0 },
      { id: 'old', n: 1 },
    ]),
} satisfies Record<string, (manager: EntityManager) => Promise<unknown>>;

const PROGRAMS = (Object.keys(STATEMENTS) as (keyof typeof STATEMENTS)[]).flatMap((statement) =>
  [false, true].map((fails) => ({ statement, fails })),
);

type Timing = 'awaited' | 'on the last line' | 'after the end';
type Program = (typeof PROGRAMS)[number];

function model({ statement, fails }: Program, timing: Timing) {
  const isLate = timing === 'after the end';
  if (statement === 'read') return { sum: 0, warnings: isLate ? [] : ['READ_BYPASSED_TRANSACTION'] };
  if (isLate) return { sum: 1, warnings: fails ? ['WRITE_OUTLIVED_TRANSACTION'] : [] };
  const waits = timing === 'on the last line' && ['insert', 'save of a new row'].includes(statement);
  return waits && !fails ? { sum: 1, warnings: [] } : { sum: 0, warnings: [], error: 'OUTSIDE_TRANSACTION' };
}

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'A statement beside a transactional call', (start) => {
  let place: TransactionalPlace;
  let emitted: jest.SpyInstance;
  let calls = 0;

  beforeAll(async () => {
    place = await TransactionalPlace.on(await start());
    await place.plain.query('CREATE TABLE note (id varchar(9) PRIMARY KEY, n int NOT NULL)');
  });
  beforeEach(() => void (emitted = jest.spyOn(process, 'emitWarning').mockImplementation()));
  afterEach(() => emitted.mockRestore());
  afterAll(() => place.stop());

  const warnings = () => CODES.flatMap((code) => warningsIn(emitted, code).map(() => code));

  /** A new replica has not warned yet. */
  async function setUp() {
    const replica = await place.replica({ entities: [Note] });
    await place.plain.query('DELETE FROM note');
    await place.plain.query(`INSERT INTO note VALUES ('old', 0)`);
    const sum = async () => Number((await place.plain.query('SELECT sum(n) AS n FROM note'))[0].n);
    return { ...replica, root: replica.dataSource.manager, key: `call:${(calls += 1)}`, sum };
  }

  describe.each(['first', 'inside'] as const)('that is claimed %s', (claim) => {
    const options = { transactional: { claim } };
    const end = (fails: boolean) => (fails ? Promise.reject(new Error('declined')) : 'done');

    describe.each<Timing>(['awaited', 'on the last line', 'after the end'])('%s', (timing) => {
      it.each(PROGRAMS)('follows the model: $statement, the call fails: $fails', async (program) => {
        const { service, dataSource, root, key, sum, stop } = await setUp();
        let [isIssued, hasEnded] = [timing !== 'on the last line', false];
        let [ofCall, branch, error]: unknown[] = [];
        // Without this, COMMIT would race with the statements that precede the INSERT of a save().
        const awaitStatement = ({ manager }: { manager: EntityManager }) =>
          manager === ofCall ? until('it is issued', () => isIssued).then(() => sleep(1)) : undefined;
        dataSource.subscribers.push({
          afterTransactionStart: ({ manager }) => void (isIssued ||= Boolean(ofCall) && manager !== ofCall),
          beforeTransactionCommit: awaitStatement,
          beforeTransactionRollback: awaitStatement,
        });
        const send = async () => {
          if (timing === 'after the end') await until('the call has ended', () => hasEnded);
          isIssued ||= !program.statement.startsWith('save');
          await STATEMENTS[program.statement](root).catch(({ code }) => (error = code));
        };

        const result = await service
          .runOnce(key, options, async (attempt) => {
            await write((ofCall = managerOf(attempt)), key, 'booked');
            branch = send();
            if (timing === 'awaited') await branch;
            return end(program.fails);
          })
          .catch(({ message }) => message);
        hasEnded = true;
        await branch;
        await stop();

        expect([result, ...(await place.effectsOf(key))]).toEqual(
          program.fails ? ['declined'] : ['done', 'booked'],
        );
        expect({ sum: await sum(), warnings: warnings(), error }).toEqual(model(program, timing));
      });
    });

    describe.each(['through the manager', 'after the call'])('as advised, %s', (advice) => {
      it.each(Object.entries(STATEMENTS))('is right and silent after a retry: %s', async (name, send) => {
        const { service, root, key, sum, stop } = await setUp();
        const call = async (fails: boolean) => {
          await service.runOnce(key, options, async (attempt) => {
            if (advice === 'through the manager') await send(managerOf(attempt));
            return end(fails);
          });
          if (advice === 'after the call') await send(root);
        };
        await expect(call(true)).rejects.toThrow('declined');
        expect(await sum()).toBe(0);
        await call(false);
        await stop();
        expect([await sum(), warnings()]).toEqual([name === 'read' ? 0 : 1, []]);
      });
    });
  });

  it('names preload(), whose advised replacement keeps the writes of the call', async () => {
    const { service, key, sum } = await setUp();
    const change = { id: 'old' };
    const book = (name: string, load: (manager: EntityManager) => Promise<object | undefined>) =>
      service.runOnce(`${key}:${name}`, { transactional: true }, async (attempt) => {
        const manager = managerOf(attempt);
        await manager.increment(Note, change, 'n', 1);
        await manager.save(Note, (await load(manager))!);
      });
    await book('advised', async (manager) =>
      manager.merge(Note, (await manager.findOneBy(Note, change))!, change),
    );
    expect([await sum(), warnings()]).toEqual([1, []]);
    await book('erased', (manager) => manager.preload(Note, change));
    expect([await sum(), warningsIn(emitted, 'READ_BYPASSED_TRANSACTION')]).toEqual([
      1,
      [expect.stringMatching(/preload\(\).*findOneBy\(\) and merge\(\)/)],
    ]);
  });

  it('is silent inside unfenced()', async () => {
    const { service, root, key, sum } = await setUp();
    let [hasEnded, late] = [false, undefined as unknown];
    const call = service.runOnce(key, { transactional: true }, async () => {
      await unfenced('a setting', () => STATEMENTS.read(root));
      late = until('the call has ended', () => hasEnded).then(() =>
        unfenced('a log', () => STATEMENTS.insert(root)),
      );
      throw new Error('declined');
    });
    await expect(call).rejects.toThrow('declined');
    hasEnded = true;
    await late;
    expect([await sum(), warnings()]).toEqual([1, []]);
  });

  it('is reported once for each table', async () => {
    const { service, root, key } = await setUp();
    await service.runOnce(key, { transactional: true }, async () => {
      for (const table of ['note', 'effect', 'note', 'effect']) {
        await root.query(`SELECT * FROM ${table}`);
        await root.transaction((own) => own.query(`DELETE FROM ${table} WHERE 1 = 0`));
      }
    });
    const eachTable = [expect.stringContaining(' note '), expect.stringContaining(' effect ')];
    expect(warningsIn(emitted, 'READ_BYPASSED_TRANSACTION')).toEqual(eachTable);
    expect(warningsIn(emitted, 'WRITE_IN_OWN_TRANSACTION')).toEqual(eachTable);
  });

  it('keeps the rows of the listeners of more calls than the pool has connections', async () => {
    const { service, root, key, sum } = await setUp();
    const listeners: Promise<unknown>[] = [];
    await Promise.all(
      Array.from({ length: 50 }, (_, i) =>
        service.runOnce(`${key}:${i}`, { transactional: true }, async (attempt) => {
          await write(managerOf(attempt), key, 'booked');
          listeners.push(root[i % 2 ? 'save' : 'insert'](Note, { id: String(i), n: 1 }).catch(String));
        }),
      ),
    );
    await Promise.all(listeners);
    expect([await sum(), warnings()]).toEqual([50, []]);
  });
});

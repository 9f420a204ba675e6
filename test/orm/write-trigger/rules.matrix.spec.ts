/* Which rows and statements the trigger with a key accepts. None of this depends on the library. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { lockKey } from 'nestjs-distributed-lock';
import {
  installWriteTriggerSql,
  removeWriteTriggerSql,
  type WriteTriggerOptions,
} from 'nestjs-distributed-lock/orm';
import { installWriteTriggerSql as typeOrmTriggerSql } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { describeOnDatabases } from '../../support/databases.js';
import { Bank, gate } from '../bank.js';
import { driver } from '../libraries.js';
import { dialectOf, install, outcomeOf } from './outcome.js';

const UUID = 'AB0E8400-E29B-41D4-A716-446655440000';
const UPDATE = 'UPDATE item SET n = n + 1';
let bank: Bank;

function useBank(own: Bank): void {
  beforeAll(() => void (bank = own));
}

/** Creates the table `item` with one row and the trigger. `under()` renders the key from `a` and `b`. */
async function item(columns: string, row: unknown[], options: WriteTriggerOptions = {}) {
  const { key = 'item:<a>' } = options;
  const marks = row.map((_, i) => (bank.kind === 'postgres' ? `$${i + 1}` : '?'));
  await bank.admin.query('DROP TABLE IF EXISTS item');
  await bank.admin.query(
    `CREATE TABLE item (n int, ${columns})${bank.kind === 'postgres' ? '' : ' CHARSET utf8mb4'}`,
  );
  await bank.admin.query(`INSERT INTO item VALUES (0, ${marks.join()})`, row);
  await install(bank, 'item', { ...options, key });
  const { locks, db, client } = await bank.replica({ keys: [key], idempotency: undefined });
  return {
    bare: (sql = UPDATE) => outcomeOf(client.execute(client.main, sql)),
    under: (values: object | object[], sql = UPDATE) =>
      outcomeOf(
        locks.withLock([values].flat().map(lockKey(key)), () =>
          db.transaction((tx) => client.execute(tx, sql)),
        ),
      ),
  };
}

it.each([undefined, null, {}, { key: '' }, 'item:<a>'])('asks for a key, given the options %j', (options) => {
  expect(() => installWriteTriggerSql('postgres', 'item', options as never)).toThrow(
    "{ key: 'account:<id>' }",
  );
});

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'the trigger with a key', (_start, dialect, kind) => {
  useBank(new Bank(kind, driver));
  const isPostgres = dialect === 'postgres';
  const TEXT = isPostgres ? 'text' : 'text COLLATE utf8mb4_bin';

  it.each([
    ['bigint', '9007199254740993', '9007199254740992'],
    ['int', '-7', '7'],
    ['char(8)', 'ab', 'a'],
    [kind === 'mysql' ? 'char(36)' : 'uuid', UUID, UUID.replace('A', 'B')],
    [TEXT, UUID, UUID.replace('A', 'B')],
    [TEXT, 'ABC', 'abc'],
    [TEXT, 'a ', 'a'],
    [TEXT, 'a%2Fb', 'a/b'],
    [TEXT, 'Jose\u0301', 'Jose'],
    [TEXT, `'"\\\n,?$1😀`, ','],
    [isPostgres ? 'text' : 'text CHARSET latin1', 'José', 'Jose'],
  ])('tells the lock of a row with %s %j from that of %j', async (type, a, other) => {
    const { under } = await item(`a ${type}`, [a]);
    expect([await under({ a }), await under({ a: other })]).toEqual(['passed', 'rejected']);
  });

  it('accepts a key in lower case if the column ignores case', async () => {
    if (isPostgres) await bank.admin.query('CREATE EXTENSION citext');
    const { under } = await item(isPostgres ? 'a citext' : 'a text', ['Ann@x.org']);
    expect([await under({ a: 'ann@x.org' }), await under({ a: 'ANN@x.org' })]).toEqual([
      'passed',
      'rejected',
    ]);
  });

  it('keeps values apart that contain the separator', async () => {
    const { under } = await item('a text, b text', ['x:y', 'z'], { key: 'item:<a>:<b>' });
    expect([await under({ a: 'x:y', b: 'z' }), await under({ a: 'x', b: 'y:z' })]).toEqual([
      'passed',
      'rejected',
    ]);
  });

  it('lets no row with a binary key pass without its lock', async () => {
    const { bare } = await item(isPostgres ? 'a bytea' : 'a binary(2)', [Buffer.from('fffe', 'hex')]);
    await Promise.allSettled([bare()]);
    expect(await bank.admin.query('SELECT n FROM item')).toEqual([{ n: 0 }]);
  });

  it('accepts keys that no row can have beside that of the row', async () => {
    const { under } = await item('a int', [1]);
    const values = ['\0', 'x'.repeat(1_000), ...Array.from({ length: 100 }, (_, i) => i)];
    expect(await under(values.map((a) => ({ a })))).toBe('passed');
  });

  it.each([`it's "\\';--/*:<a>`, '$lock$ $1 ? :name `😀:<a>', `${'long'.repeat(50)}:<a>`, 'everything'])(
    'treats the template %j as text',
    async (key) => {
      const { under, bare } = await item('a int', [1], { key });
      expect([await under({ a: 1 }), await bare()]).toEqual(['passed', 'rejected']);
    },
  );

  it.each(['order', 'Bücher-2', 'a$lock$b', 'e', 'x'.repeat(63)])(
    'names the table %s in its error',
    async (name) => {
      const [table, column] = [name, 'select'].map((one) => bank.admin.driver.escape(one));
      await bank.admin.query(`CREATE TABLE ${table} AS SELECT 1 AS ${column}`);
      const update = () => bank.admin.query(`UPDATE ${table} SET ${column} = 2`);
      await install(bank, name, { key: 'row:<select>', columns: ['select'] });
      await expect(update()).rejects.toThrow(`UPDATE of ${name}. Use the tx of db.transaction()`);
      for (const sql of typeOrmTriggerSql(dialect, name)) await bank.admin.query(sql);
      await expect(update()).rejects.toThrow(`UPDATE of table ${name} did not`);
    },
  );

  it('needs no lock for an insert, or for a row without a key', async () => {
    const { bare } = await item('a int', [null]);
    expect([await bare(), await bare('INSERT INTO item VALUES (0, 1)'), await bare()]).toEqual([
      'passed',
      'passed',
      'rejected',
    ]);
  });

  it.each([
    [false, 'passed'],
    [true, 'rejected'],
  ])('with inserts %s, has %s a change of the key under the old lock alone', async (inserts, outcome) => {
    const { under } = await item('a int', [1], { inserts });
    expect(await under({ a: 2 }, 'UPDATE item SET a = 2')).toBe('rejected');
    expect(await under({ a: 1 }, 'UPDATE item SET a = 2')).toBe(outcome);
  });

  it('checks each change of the given columns and of the key, and no other update', async () => {
    const [blob, bytes] = isPostgres ? ['bytea', "'\\xfe'"] : ['blob', "X'fe'"];
    const { bare } = await item(`a int, t text, j json, b ${blob}`, [1, 'x', '{}', Buffer.of(255)], {
      columns: ['t', 'j', 'b'],
    });
    expect(await bare(`${UPDATE}, t = 'x'`)).toBe('passed');
    for (const change of ['a = 2', "t = 'X'", "t = 'x '", 't = NULL', "j = '[]'", `b = ${bytes}`])
      expect([change, await bare(`UPDATE item SET ${change}`)]).toEqual([change, 'rejected']);
    expect(await bare('DELETE FROM item')).toBe('rejected');
  });

  it('checks cascades and TRUNCATE only on PostgreSQL', async () => {
    const { id } = await bank.account();
    const { bare } = await item('a int, FOREIGN KEY (a) REFERENCES account (id) ON DELETE CASCADE', [id]);
    for (const sql of ['DELETE FROM account', 'TRUNCATE item'])
      expect(await bare(sql)).toBe(isPostgres ? 'rejected' : 'passed');
  });

  it('can be replaced and removed, also twice', async () => {
    const { bare } = await item('a int', [1], { inserts: true });
    await install(bank, 'item', { key: 'item:<a>' });
    expect([await bare('INSERT INTO item VALUES (0, 2)'), await bare()]).toEqual(['passed', 'rejected']);
    const remove = removeWriteTriggerSql(dialectOf(bank), 'item');
    for (const sql of [...remove, ...remove]) await bank.admin.query(sql);
    expect(await bare()).toBe('passed');
  });

  it.each([{ key: 'item:<typo>' }, { key: 'item:<item>' }, { key: 'item:<a>', columns: ['n', 'typo'] }])(
    'stays if its replacement %j names an unknown column',
    async (options) => {
      const { under, bare } = await item('a int', [1]);
      await expect(install(bank, 'item', options)).rejects.toThrow(/column/);
      expect([await bare(), await bare('DELETE FROM item'), await under({ a: 1 })]).toEqual([
        'rejected',
        'rejected',
        'passed',
      ]);
    },
  );

  if (isPostgres)
    it("stays if the table's owner may not replace its function", async () => {
      const { bare } = await item('a int', [1]);
      const role = `${new URL(bank.url).pathname.slice(1)}_owner`;
      await bank.admin.query(`CREATE ROLE ${role}; ALTER TABLE item OWNER TO ${role}`);
      bank.afterTest(() => bank.admin.query(`DROP OWNED BY ${role}; DROP ROLE ${role}`));
      const replace = async (options: WriteTriggerOptions) => {
        for (const sql of typeOrmTriggerSql('postgres', 'item', options))
          await bank.admin.query(`SET LOCAL ROLE ${role}; ${sql}`);
      };
      for (const options of [{ key: 'item:<a>' }, {}]) {
        await expect(replace(options)).rejects.toThrow(/permission denied|must be owner/);
        expect(await bare()).toBe('rejected');
      }
    });

  it('names a key that does not match the locks, and no value of the row', async () => {
    await item('a int', [1], { key: 'itme:<a>' });
    const { locks, db, client } = await bank.replica({ keys: ['item:<a>'], poolSize: 1 });
    const update = (tx: unknown) => client.execute(tx, UPDATE);
    await expect(locks.withLock('item:1', () => db.transaction(update))).rejects.toThrow(
      /^UNFENCED_WRITE: UPDATE of item. Wrong lock or trigger key. Lock this row as itme:<a>$/,
    );
    await expect(update(client.main)).rejects.toThrow('Use the tx');
  });

  if (isPostgres)
    it('names a statement that lets TRUNCATE pass', async () => {
      const { bare } = await item('a int', [1]);
      const message: string = await bank.admin.query('TRUNCATE item').catch(String);
      const [, advice] = message.split('first send: ');
      expect([await bare(`BEGIN; ${advice}; TRUNCATE item; COMMIT`), await bare('TRUNCATE item')]).toEqual([
        'passed',
        'rejected',
      ]);
    });

  it('names a forgotten tx that waits for a row of its own transaction', async () => {
    await item('a int', [1]);
    const { locks, db, client } = await bank.replica({ keys: ['item:<a>'], idleLimitMs: 1_000 });
    let stray: Promise<string> | undefined;
    const work = async (tx: unknown) => {
      await client.execute(tx, UPDATE);
      await (stray = outcomeOf(client.execute(client.main, UPDATE)));
    };
    await expect(locks.withLock('item:1', () => db.transaction(work))).rejects.toThrow('forgets tx');
    await stray;
    expect(await bank.admin.query('SELECT n FROM item')).toEqual([{ n: 0 }]);
  });

  it("accepts the manual's repair, and checks that connection again afterwards", async () => {
    await item('a int', [1]);
    const { client } = await bank.replica({ poolSize: 1 });
    const page = readFileSync(join(REPOSITORY, 'docs/fencing/write-trigger.md'), 'utf8');
    const repair = new RegExp(`-- ${dialect}\n([^\`]+);`).exec(page)![1]!.replace('account', 'item');
    for (const sql of [...repair.split(';'), 'INSERT INTO item VALUES (0, 2)'])
      await client.execute(client.main, sql);
    expect(await outcomeOf(client.execute(client.main, UPDATE))).toBe('rejected');
    expect(await bank.admin.query('SELECT * FROM item')).toEqual([{ n: 0, a: 2 }]);
  });

  it.each([
    ['item:<a>', 'passed'],
    ['item:<b>:<a>', 'rejected'],
  ])("with the key %s, has %s a write to another tenant's row", async (key, outcome) => {
    await item('a int, b text', [7, 'acme'], { key });
    const writeAs = async (b: string) => {
      const { locks, db, client } = await bank.replica({ keys: [key], service: { tenant: () => b } });
      const lease = await locks.acquire(lockKey(key)({ a: 7, b }));
      return outcomeOf(db.transaction((tx) => client.execute(tx, UPDATE), { leases: [lease] }));
    };
    expect([await writeAs('acme'), await writeAs('globex')]).toEqual(['passed', outcome]);
  });

  it('accepts an inner lock of a transaction that has no idle limit', async () => {
    await item('a int', [1]);
    const { locks, db, client } = await bank.replica({ keys: ['item:<a>'], idleLimitMs: false });
    const work = (tx: unknown) => locks.withLock('item:1', () => client.execute(tx, UPDATE));
    expect(await outcomeOf(db.transaction(work, { requireLock: false, isolation: 'READ COMMITTED' }))).toBe(
      'passed',
    );
  });

  it('rejects a write under an enclosing lock that has passed to a new owner', async () => {
    await item('a int', [1]);
    const keys = ['item:<a>'];
    const next = await bank.replica({ keys });
    const [waiting, handedOver] = [gate(), gate()];
    let delay = async (): Promise<void> => undefined;
    const { locks, db } = await bank.replica({
      keys,
      adapter: { transaction: (...args) => delay().then(() => next.client.adapter.transaction(...args)) },
    });
    delay = () => (waiting.open(), handedOver.opened);
    let listener!: Promise<string>;
    await locks.withLock('item:1', () => {
      listener = outcomeOf(
        locks.withLock('item:2', () => db.transaction((tx) => next.client.execute(tx, UPDATE))),
      );
      return waiting.opened;
    });
    await next.locks.acquire('item:1');
    handedOver.open();
    expect(await listener).toBe('rejected');
  });
});

describeOnDatabases(['postgres'], 'the observing trigger', () => {
  useBank(new Bank('postgres', driver));

  it('warns once for each statement, and lets it change its rows', async () => {
    await item('a int', [1], { observe: true, inserts: true });
    const warnings: unknown[] = [];
    const client = new pg.Client(bank.url).on('notice', ({ message, detail }) =>
      warnings.push([message, detail]),
    );
    await client.connect();
    bank.afterTest(() => client.end());
    const statements = ['INSERT INTO item VALUES (0, 2)', UPDATE, 'DELETE FROM item WHERE a = 1'];
    for (const sql of statements) await client.query(sql);
    expect(warnings).toEqual(
      statements.map((sql) => [expect.stringContaining('UNFENCED_WRITE'), expect.stringContaining(sql)]),
    );
    expect(await bank.admin.query('SELECT * FROM item')).toEqual([{ n: 1, a: 2 }]);
  });
});

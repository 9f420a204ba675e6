// Views, partitions and domains are checked and reported like plain tables, and key columns may have transformers.
import { EntitySchema, type EntitySchemaColumnOptions } from 'typeorm';

import { lockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase, describeOnEachDialect, type TestDatabase } from '../../support/databases.js';
import { type Owner, Owners } from '../../support/owners.js';
import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';

interface Row {
  id: unknown;
  status: string | null;
}

function schemaOf(name: string, id: Partial<EntitySchemaColumnOptions> = {}) {
  const columns = {
    id: { type: 'varchar', primary: true, ...id },
    status: { type: 'varchar', nullable: true },
    token: lockTokenColumn(`${name}:<id>`),
  } as const;
  return new EntitySchema<Row>({ name, columns });
}

/** Tables that SQL creates, and two owners for each. */
function setUp(start: () => Promise<TestDatabase>) {
  let owners: Owners;
  let admin: Owner;
  beforeAll(async () => {
    owners = await Owners.on(await start(), []);
    admin = await owners.add({ plain: true });
  });
  afterAll(() => owners.stop());
  const sql = async (...statements: string[]) => {
    for (const statement of statements) await admin.dataSource.query(statement);
  };
  const ownerOf = (schema: EntitySchema) => owners.add({}, { entities: [schema] });
  return {
    sql,
    ownerOf,
    async firstLock(name: string) {
      const { locks } = await ownerOf(schemaOf(name));
      return locks.withLock(`${name}:1`, () => 'entered');
    },
    /** The row with the id 1 must exist. */
    async expectFenced(name: string, schema = schemaOf(name), id: unknown = '1') {
      const [first, second] = [await ownerOf(schema), await ownerOf(schema)];
      const write = ({ dataSource }: Owner, status: string) =>
        dataSource.manager.update(name, { id }, { status });
      const stale = await owners.hold(first, `${name}:1`);
      const current = await owners.takeOver(stale, second);
      await current.run(() => write(second, 'successor'));
      await expect(stale.run(() => write(first, 'stale'))).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(first.events.filter(({ type }) => type === 'stale-write-refused')).toHaveLength(1);
      expect(await admin.dataSource.query(`SELECT status FROM ${name}`)).toEqual([{ status: 'successor' }]);
      for (const lease of [stale, current]) await lease.release();
    },
  };
}

const COLUMNS = 'id varchar(20) PRIMARY KEY, status varchar(20)';
const TOKEN = 'bigint NOT NULL DEFAULT 0';
const row = (table: string) => `INSERT INTO ${table} (id) VALUES ('1')`;

describeOnEachDatabase('a fenced entity', (start, dialect) => {
  const { sql, ownerOf, firstLock, expectFenced } = setUp(start);
  let warnings: jest.SpyInstance;
  beforeEach(() => void (warnings = jest.spyOn(process, 'emitWarning').mockImplementation()));
  afterEach(() => warnings.mockRestore());
  const viewWarnings = () => warningsIn(warnings, 'VIEW_UNCHECKED');

  it('on a view without the token column gets no lock', async () => {
    await sql(`CREATE TABLE bare_rows (${COLUMNS})`, 'CREATE VIEW bare AS SELECT * FROM bare_rows');
    await expect(firstLock('bare')).rejects.toThrow('table bare has no column token');
  });

  if (dialect === 'sqlite')
    it('on a view is fenced through its trigger, with a warning that this is unchecked', async () => {
      await sql(
        `CREATE TABLE relayed_rows (${COLUMNS}, token ${TOKEN})`,
        row('relayed_rows'),
        'CREATE VIEW relayed AS SELECT * FROM relayed_rows',
        'CREATE TRIGGER relay INSTEAD OF UPDATE ON relayed BEGIN UPDATE relayed_rows SET status = NEW.status, token = NEW.token; END',
      );
      await expectFenced('relayed');
      expect(viewWarnings()).toContainEqual(
        expect.stringContaining('the view relayed stores its column token'),
      );
    });
  else {
    it('on a view of a nullable column gets no lock', async () => {
      await sql(
        `CREATE TABLE lax_rows (${COLUMNS}, token bigint DEFAULT 0)`,
        'CREATE VIEW lax AS SELECT * FROM lax_rows',
      );
      await expect(firstLock('lax')).rejects.toThrow('column token of table lax_rows takes NULL');
    });

    // Each subquery has the alias, the column name and the column positions of the outer SELECT.
    const SUBQUERIES = {
      before:
        'SELECT EXISTS (SELECT r.id, r.status, r.status AS s, r.token FROM OTHER r) AS paid, r.* FROM OWN r',
      after: 'SELECT r.*, EXISTS (SELECT r.* FROM OTHER r) AS paid FROM OWN r',
      filter: 'SELECT r.* FROM OWN r WHERE NOT EXISTS (SELECT r.* FROM OTHER r)',
    };
    const createView = (name: string, select: string, own: string, other: string) =>
      sql(
        `CREATE TABLE ${name}_rows (${COLUMNS}, token ${own})`,
        `CREATE TABLE ${name}_other (${COLUMNS}, token ${other})`,
        `CREATE VIEW ${name} AS ${select.replace('OWN', `${name}_rows`).replace('OTHER', `${name}_other`)}`,
        row(`${name}_rows`),
      );

    it.each(Object.entries(SUBQUERIES))('on a view with a subquery is fenced: %s', async (place, select) => {
      await createView(`sound_${place}`, select, TOKEN, 'bigint');
      await expectFenced(`sound_${place}`);
      expect(viewWarnings()).toEqual([]);
    });

    it.each(Object.entries(SUBQUERIES))(
      'on a view of a nullable column with a subquery gets no lock: %s',
      async (place, select) => {
        await createView(`lax_${place}`, select, 'bigint', TOKEN);
        await expect(firstLock(`lax_${place}`)).rejects.toThrow(`table lax_${place}_rows takes NULL`);
      },
    );

    it('on a view of a view that renames the column is fenced', async () => {
      await sql(
        `CREATE TABLE deep_rows (token bigint, ${COLUMNS}, fence ${TOKEN})`,
        row('deep_rows'),
        'CREATE VIEW deep_middle AS SELECT r.id, r.fence AS token, r.status FROM deep_rows r',
        'CREATE VIEW deep AS SELECT status, id, token FROM deep_middle',
      );
      await expectFenced('deep');
      expect(viewWarnings()).toEqual([]);
    });
  }

  if (dialect === 'mysql')
    it('on a view of a table without transactions gets no lock', async () => {
      await sql(
        `CREATE TABLE old_rows (${COLUMNS}, token ${TOKEN}) ENGINE = MyISAM`,
        'CREATE VIEW older AS SELECT * FROM old_rows',
      );
      await expect(firstLock('older')).rejects.toThrow('table old_rows has the engine MyISAM');
    });

  if (dialect !== 'postgres') return;

  it('on a view whose names look like its parse tree is judged by its own column', async () => {
    await sql(
      `CREATE TABLE odd_rows (${COLUMNS}, token bigint)`,
      'CREATE VIEW odd AS SELECT id AS "} {{ :resno 4 \\", id, status, token FROM odd_rows',
    );
    await expect(firstLock('odd')).rejects.toThrow('column token of table odd_rows takes NULL');
  });

  it('on a view that computes the token column has a warning that this is unchecked', async () => {
    await sql(
      `CREATE TABLE computed_rows (${COLUMNS}, token ${TOKEN})`,
      'CREATE VIEW computed AS SELECT id, status, token + 0 AS token FROM computed_rows WHERE EXISTS (SELECT * FROM computed_rows)',
    );
    await firstLock('computed');
    expect(viewWarnings()).toEqual([expect.stringContaining('the view computed stores its column token')]);
  });

  it('on a partitioned table is fenced', async () => {
    await sql(
      `CREATE TABLE parted (${COLUMNS}, token ${TOKEN}) PARTITION BY LIST (id)`,
      'CREATE TABLE parted_rest PARTITION OF parted DEFAULT',
      row('parted'),
    );
    await expectFenced('parted');
  });

  it.each([
    ['own', 'CREATE DOMAIN own_token AS bigint NOT NULL DEFAULT 0'],
    [
      'inherited',
      'CREATE DOMAIN required AS bigint NOT NULL DEFAULT 0; CREATE DOMAIN inherited_token AS required',
    ],
  ])('whose token is of a domain with an %s NOT NULL is fenced', async (name, domain) => {
    await sql(domain, `CREATE TABLE ${name} (${COLUMNS}, token ${name}_token)`, row(name));
    await expectFenced(name);
  });

  it("does not report the application's NULL in a domain as a stale write", async () => {
    await sql(
      'CREATE DOMAIN required_text AS text NOT NULL',
      `CREATE TABLE named (id text PRIMARY KEY, status required_text DEFAULT 'new', token ${TOKEN})`,
      row('named'),
    );
    const { locks, dataSource } = await ownerOf(schemaOf('named'));
    const write = () => dataSource.manager.update('named', { id: '1' }, { status: null });
    await expect(locks.withLock('named:1', write)).rejects.toMatchObject({ code: '23502' });
  });

  it('whose token is of a nullable domain gets no lock', async () => {
    await sql('CREATE DOMAIN optional AS bigint', `CREATE TABLE loose (${COLUMNS}, token optional)`);
    await expect(firstLock('loose')).rejects.toThrow('column token of table loose takes NULL');
  });

  it('on a view with a trigger is fenced through it, with a warning that this is unchecked', async () => {
    await sql(
      `CREATE TABLE relayed_rows (${COLUMNS}, token ${TOKEN})`,
      row('relayed_rows'),
      'CREATE VIEW relayed AS SELECT * FROM relayed_rows',
      `CREATE FUNCTION relay() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN UPDATE relayed_rows SET status = NEW.status, token = NEW.token; RETURN NEW; END'`,
      'CREATE TRIGGER relay INSTEAD OF UPDATE ON relayed FOR EACH ROW EXECUTE FUNCTION relay()',
    );
    await expectFenced('relayed');
    expect(viewWarnings()).toContainEqual(
      expect.stringContaining('the view relayed stores its column token'),
    );
  });

  it("does not report a trigger's NULL in another table as a stale write", async () => {
    await sql(
      `CREATE TABLE audited (${COLUMNS}, token ${TOKEN})`,
      row('audited'),
      `CREATE TABLE history (token ${TOKEN})`,
      `CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO history VALUES (NULL); RETURN NEW; END'`,
      'CREATE TRIGGER audit AFTER UPDATE ON audited FOR EACH ROW EXECUTE FUNCTION audit()',
    );
    const { locks, dataSource } = await ownerOf(schemaOf('audited'));
    const write = () => dataSource.manager.update('audited', { id: '1' }, { status: 'new' });
    await expect(locks.withLock('audited:1', write)).rejects.toMatchObject({ code: '23502' });
  });
});

describeOnEachDialect('a key column with a transformer', (start) => {
  const { sql, ownerOf, expectFenced } = setUp(start);
  const same = (value: unknown) => value;

  it('from bigint to number is fenced on each write path', async () => {
    await sql(`CREATE TABLE numbered (id bigint PRIMARY KEY, status varchar(20), token ${TOKEN})`);
    const schema = schemaOf('numbered', { type: 'bigint', transformer: { from: Number, to: same } });
    const { locks, dataSource } = await ownerOf(schema);
    const rows = dataSource.getRepository(schema);
    await locks.withLock('numbered:1', async () => {
      await rows.save({ id: 1, status: 'new' });
      await rows.remove(await rows.save({ ...(await rows.findOneByOrFail({ id: 1 })), status: 'saved' }));
      await rows.upsert({ id: 1, status: 'upserted' }, ['id']);
    });
    expect(await rows.find()).toEqual([{ id: 1, status: 'upserted' }]);
    const withOtherLock = locks.withLock('numbered:2', () => rows.save({ id: 1, status: 'other' }));
    await expect(withOtherLock).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    await expectFenced('numbered', schema, 1);
  });

  it.each([
    ['makes value objects', { from: (text: string) => ({ text }), to: (id: { text: string }) => id.text }],
    ['adds a prefix', { from: (text: string) => `inv_${text}`, to: (id: string) => id.slice(4) }],
  ])('that %s fails the boot', async (_, transformer) => {
    await expect(ownerOf(schemaOf('wrapped', { transformer }))).rejects.toThrow(
      'A transformer must keep the text',
    );
  });

  it('that changes some values rejects writes with those', async () => {
    await sql(`CREATE TABLE lowered (${COLUMNS}, token ${TOKEN})`);
    const schema = schemaOf('lowered', { transformer: { from: same, to: (id: string) => id.toLowerCase() } });
    const { locks, dataSource } = await ownerOf(schema);
    const insert = (id: string) =>
      locks.withLock(`lowered:${id}`, () => dataSource.manager.insert(schema, { id }));
    await insert('a');
    await expect(insert('B')).rejects.toMatchObject({ code: 'LOCK_KEY_INVALID' });
    expect(await dataSource.query('SELECT id FROM lowered')).toEqual([{ id: 'a' }]);
  });
});

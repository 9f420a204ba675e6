// The comparison of an early read with its row, for values that a driver or a transformer returns in another form.
import { FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';
import { Column, type ColumnOptions, Entity, PrimaryGeneratedColumn } from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners, withOwners } from '../../../support/owners.js';
import { apart, outcomeOf } from './contention.js';

interface Row {
  id: number;
  note: string;
  value: unknown;
}
type RowClass = new () => Row;

const entities: RowClass[] = [];

function withColumn(options: ColumnOptions, into = entities): RowClass {
  @Entity(`row_${into.length}`)
  @FencedBy('row:<id>')
  class OneValue {
    @PrimaryGeneratedColumn() id!: number;
    @Column('varchar', { default: '' }) note!: string;
    @Column({ nullable: true, ...options }) value!: unknown;
    @LockTokenColumn() lockToken!: number;
  }
  into.push(OneValue);
  return OneValue;
}

const transformed = <T>(from: (text: string) => T, to: (value: T) => unknown) =>
  withColumn({ type: 'varchar', transformer: { from, to } });

/** Like a cipher with a random nonce, it never stores a value in the same way twice. */
function encrypted<T>(parse: (text: string) => T, print: (value: T) => string = JSON.stringify) {
  let nonce = 0;
  return transformed(
    (text) => parse(text.slice(text.indexOf(' ') + 1)),
    (value) => `${++nonce} ${print(value)}`,
  );
}

class Money {
  readonly #cents: number;
  constructor(cents: number) {
    this.#cents = cents;
  }
  get cents() {
    return this.#cents;
  }
}

/** It caches what it has formatted, and its JSON omits that cache. */
class Label {
  formatted: string | undefined;
  constructor(readonly text: string) {}
  format() {
    return (this.formatted ??= this.text.toUpperCase());
  }
  toJSON() {
    return this.text.slice(0, 1);
  }
}

const refuse = () => {
  throw new Error('This column is read-only.');
};

/** A row whose column has the SQL value `stored`, and the steps of a race for it. */
async function rowOf({ dataSource, locks }: Owner, entity: RowClass, stored: string) {
  const rows = dataSource.getRepository(entity);
  const table = rows.metadata.tableName;
  const query = (sql: string) => unfenced('the test sets the row', () => dataSource.query(sql));
  const [{ id }] = await query(`INSERT INTO ${table} (value) VALUES (${stored}) RETURNING id`);
  const locked = (work: () => Promise<unknown>) => outcomeOf(locks.withLock(`row:${id}`, work));
  return {
    id: id as number,
    rows,
    locked,
    load: () => rows.findOneByOrFail({ id }),
    /** Another owner's write. */
    other: (column: string, sql: string) =>
      query(`UPDATE ${table} SET ${column} = ${sql}, "lockToken" = "lockToken" + 1 WHERE id = ${id}`),
  };
}

beforeAll(() => jest.spyOn(process, 'emitWarning').mockImplementation());

const INT = withColumn({ type: 'int' });
const TEXT = withColumn({ type: 'varchar' });
const DECIMAL = withColumn({ type: 'decimal', precision: 30, scale: 2 });
const DAY = withColumn({ type: 'date' });
const SECONDS = withColumn({ type: 'timestamptz', precision: 0 });
const LABEL = transformed(
  (text) => new Label(text),
  (label) => label.text,
);

describeOnDatabases(['postgres'], 'a value in an early read', (start) => {
  let owners: Owners;
  let owner: Owner;
  beforeAll(async () => {
    owners = await Owners.on(await start(), entities);
    owner = await owners.add();
  });
  afterAll(() => owners.stop());

  type Use = (value: never) => unknown;
  const read: Use = () => undefined;

  describe.each<[string, RowClass, string, string, Use]>([
    [
      'an edited bigint',
      transformed(
        (text) => ({ cents: BigInt(text) }),
        (amount) => String(amount.cents),
      ),
      '5',
      '7',
      (amount: { cents: bigint }) => (amount.cents += 1n),
    ],
    [
      'an edited Set',
      transformed(
        (text) => new Set(text.split(',')),
        (set) => [...set].join(),
      ),
      'a',
      'a,b',
      (set: Set<string>) => set.add('c'),
    ],
    [
      'an edited Map',
      transformed(
        (text) => new Map([['daily', text]]),
        (map) => map.get('daily'),
      ),
      '5',
      '7',
      (map: Map<string, string>) => map.set('daily', '6'),
    ],
    [
      'a private field',
      transformed(
        (text) => new Money(Number(text)),
        (money) => money.cents,
      ),
      '5',
      '7',
      read,
    ],
    ['a filled cache, and JSON that omits the change', LABEL, 'ab', 'ac', (label: Label) => label.format()],
    [
      'a stored form that omits the change',
      transformed(
        (text) => ({ text }),
        (value) => value.text.slice(0, 1),
      ),
      'ab',
      'ac',
      read,
    ],
    ['an encrypted string', encrypted(JSON.parse), '0 "a"', '0 "b"', read],
    ['an encrypted array', encrypted(JSON.parse), '0 [1]', '0 [2]', read],
    ['an encrypted object', encrypted(JSON.parse), '0 {"a":1}', '0 {"a":2}', read],
    [
      'an encrypted dictionary',
      encrypted((text) => Object.assign(Object.create(null), JSON.parse(text))),
      '0 {"a":1}',
      '0 {"a":2}',
      read,
    ],
    [
      'an encrypted date',
      encrypted(
        (text) => new Date(text),
        (date: Date) => date.toJSON(),
      ),
      '0 1990-01-01',
      '0 1990-01-02',
      read,
    ],
    ['an encrypted buffer', encrypted((text) => Buffer.from(text), String), '0 a', '0 b', read],
  ])('with %s', (_, entity, before, after, use) => {
    it.each([
      ['unchanged', before, 'written'],
      ['changed', after, 'UNFENCED_WRITE'],
    ])('counts as %s', async (_state, stored, outcome) => {
      const { rows, load, other, locked } = await rowOf(owner, entity, `'${before}'`);
      const old = await load();
      use(old.value as never);
      await other('value', `'${stored}'`);

      expect(await locked(() => rows.save(Object.assign(old, { note: 'new' })))).toBe(outcome);
    });
  });

  it.each([
    ['20', 'written'],
    ['21', 'UNFENCED_WRITE'],
  ])('that was inserted as the number 20, and is the decimal %s now, ends as %s', async (stored, outcome) => {
    const rows = owner.repository(DECIMAL);
    const row = await rows.save(rows.create({ value: 20 }));
    const { id } = row;
    const locked = (work: () => Promise<unknown>) => outcomeOf(owner.locks.withLock(`row:${id}`, work));
    await apart(() => locked(() => rows.update(id, { value: stored })));

    expect(await locked(() => rows.save(Object.assign(row, { note: 'new' })))).toBe(outcome);
  });

  const DATE = withColumn({ type: 'timestamptz' });

  it('shows the change of an edited date, although the application prints dates as days', async () => {
    const { rows, load, other, locked } = await rowOf(owner, DATE, "'2021-01-01 10:00:00Z'");
    const asDay = jest.spyOn(Date.prototype, 'toJSON').mockImplementation(function (this: Date) {
      return this.toISOString().slice(0, 10);
    });
    try {
      const old = await load();
      (old.value as Date).setUTCDate(2);
      await other('value', "'2021-01-01 11:00:00Z'");

      expect(await locked(() => rows.save(old))).toBe('UNFENCED_WRITE');
    } finally {
      asDay.mockRestore();
    }
  });

  describe('that would be costly to serialize', () => {
    let serialized = 0;
    const toJSON = () => (serialized += 1);
    const FILE = transformed((text) => Object.assign(Buffer.from(text), { toJSON }), String);
    const DOCUMENT = transformed(
      (text) => ({ text, toJSON }),
      (value) => value.text,
    );
    const warning = async () => {
      const by = await owners.add({ readBeforeLock: 'warn' });
      by.dataSource.subscribers.push({ afterLoad: () => undefined });
      return by;
    };
    beforeEach(() => (serialized = 0));

    it('is not serialized if it is a buffer', async () => {
      const { rows, load, locked } = await rowOf(owner, FILE, "'a'");
      const old = await load();

      expect(await locked(() => rows.save(Object.assign(old, { note: 'new' })))).toBe('written');
      expect(serialized).toBe(0);
    });

    it("is serialized at its load, but not with readBeforeLock: 'warn'", async () => {
      await (await rowOf(await warning(), DOCUMENT, "'a'")).load();
      expect(serialized).toBe(0);

      await (await rowOf(owner, DOCUMENT, "'a'")).load();
      expect(serialized).toBe(1);
    });

    it("is serialized at its insert, but not with readBeforeLock: 'warn'", async () => {
      const insert = ({ repository }: Owner) =>
        repository(DOCUMENT).insert({ value: { text: 'a', toJSON } as never });
      await insert(await warning());
      expect(serialized).toBe(0);

      await insert(owner);
      expect(serialized).toBe(1);
    });
  });

  const READ_ONLY = transformed((text) => new Label(text), refuse);

  it.each<[string, Use]>([
    ['read', read],
    ['formatted', (label: Label) => label.format()],
  ])('does not fail the update of another column if it is read-only, and was %s', async (_, use) => {
    const { id, rows, load, locked } = await rowOf(owner, READ_ONLY, "'a'");
    use((await load()).value as never);

    expect(await locked(() => rows.update(id, { note: 'new' }))).toBe('written');
  });

  describe.each<[string, RowClass, string, unknown, string]>([
    ['NULL', INT, '5', null, '0'],
    ['zero', INT, '5', 0, 'NULL'],
    ['a string', TEXT, "'a'", 'b', "'c'"],
    ['a string with several dots', TEXT, "'1.0.0'", '1.2.3', "'1.2.4'"],
    ['a string as an integer', INT, '5', '7', '8'],
    ['a number as a decimal', DECIMAL, '5', 20, '20.01'],
    ['a decimal without its zeros', DECIMAL, '5', '20', '200'],
    ['a long decimal', DECIMAL, '5', '10000000000000000000.1', '10000000000000000000.11'],
    ['a date as a day', DAY, "'2020-01-01'", new Date(2021, 0, 15, 12), "'2021-01-16'"],
    [
      'a date that is rounded',
      SECONDS,
      'now()',
      new Date('2021-01-01T00:00:00.4Z'),
      "'2021-01-01 00:00:02Z'",
    ],
  ])('that the job itself has replaced with %s', (_, entity, before, written, theirs) => {
    it.each([
      ['another column', 'note', "'theirs'", 'written'],
      ['that column', 'value', theirs, 'UNFENCED_WRITE'],
    ])('is judged in a later lock, after a change of %s', async (_change, column, sql, outcome) => {
      const { id, rows, load, other, locked } = await rowOf(owner, entity, before);
      const write = () => rows.update(id, { value: written as never });
      const job = async () => {
        await locked(() => load().then(write));
        await other(column, sql);
        return locked(write);
      };

      expect(await apart(() => owner.locks.withLock('job', job))).toBe(outcome);
    });
  });
});

describeOnDatabases(['postgres'], 'a geometry in an early read', (start) => {
  /** Stands in for PostGIS, which also stores a point in another form than GeoJSON. */
  const POSTGIS = `
    CREATE DOMAIN geometry AS point;
    CREATE FUNCTION ST_GeomFromGeoJSON(value text) RETURNS geometry LANGUAGE sql AS
      $$ SELECT point((value::json #>> '{coordinates,0}')::float8, (value::json #>> '{coordinates,1}')::float8) $$;
    CREATE FUNCTION ST_AsGeoJSON(value geometry, digits int DEFAULT 9) RETURNS text LANGUAGE sql AS
      $$ SELECT json_build_object('type', 'Point', 'coordinates',
           ARRAY[round(value[0]::numeric, digits), round(value[1]::numeric, digits)])::text $$;
    CREATE TABLE row_0 (id serial PRIMARY KEY, note text DEFAULT '', value geometry, "lockToken" bigint NOT NULL DEFAULT 0)`;

  it.each([undefined, 2])('is read as TypeORM reads it, with a precision of %s', (precision) =>
    withOwners(
      start,
      async (owners) => {
        const Place = withColumn({ type: 'geometry', precision }, []);
        await (await owners.add({ plain: true })).dataSource.query(POSTGIS);
        const owner = await owners.add({}, { entities: [Place], installExtensions: false });
        const { id, rows, load, other, locked } = await rowOf(owner, Place, 'point(1.23456, 2)');
        const move = () => locked(() => rows.update(id, { value: { type: 'Point', coordinates: [3, 4] } }));
        await load();
        expect(await move()).toBe('written');

        await load();
        await other('value', 'point(5, 6)');
        expect(await move()).toBe('UNFENCED_WRITE');
      },
      [],
    ),
  );
});

describeOnDatabases(['sqlite'], 'binary JSON in an early read', (start) => {
  const Settings = withColumn({ type: 'jsonb' }, []);

  it('is read as TypeORM reads it', () =>
    withOwners(
      start,
      async (owners) => {
        const owner = await owners.add();
        const { id, rows, load, other, locked } = await rowOf(owner, Settings, `jsonb('{"daily":5}')`);
        const change = () => locked(() => rows.update(id, { value: { daily: 6 } }));
        await load();
        expect(await change()).toBe('written');

        await load();
        await other('value', `jsonb('{"daily":7}')`);
        expect(await change()).toBe('UNFENCED_WRITE');
      },
      [Settings],
    ));
});

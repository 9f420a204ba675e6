// Replays what each method of a repository returns, for an entity with each kind of column.
import { join } from 'node:path';

import {
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { guardDataSource } from 'nestjs-distributed-lock/typeorm';
import {
  Column,
  type ColumnOptions,
  type DataSource,
  DeleteDateColumn,
  Entity,
  PrimaryGeneratedColumn,
  type Repository,
  UpdateResult,
} from 'typeorm';

import { sourcesOf } from '../../compatibility/releases.js';
import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';

type Sample = readonly [types: string, value: unknown, options?: ColumnOptions];

const SHARED: Sample[] = [
  ['smallint int bigint decimal float real', 7],
  ['char varchar text', 'a'],
  ['boolean', true],
  ['date', '2026-01-02'],
  ['time', '03:04:05'],
  ['timestamp', new Date(1_800_000_000_000)],
  ['json simple-json', { list: [1, null], $: 'date' }],
  ['simple-array', ['a', 'b']],
  ['enum simple-enum', 'a', { enum: ['a', 'b'] }],
];
const POSTGRES: Sample[] = [
  ['interval', '1 year 2 days -03:04:05.678'],
  ['interval', ['1 mon', '0'], { array: true }],
  ['int bigint numeric', [1, 2], { array: true }],
  ['money bit varbit', '1'],
  ['bytea', Buffer.from([0, 255])],
  ['timestamptz', new Date(0)],
  ['timetz', '03:04:05+02'],
  ['jsonb', [{}]],
  ['point', '(1,2)'],
  ['circle', '<(1,2),3>'],
  ['line lseg box path polygon', '((1,2),(3,4))'],
  ['inet cidr', '192.0.2.1'],
  ['macaddr macaddr8', '08:00:2b:01:02:03'],
  ['tsvector tsquery xml citext ltree', 'a'],
  ['uuid', '00000000-0000-4000-8000-000000000000'],
  ['int4range int8range numrange', '[1,3)'],
  ['daterange tsrange tstzrange', '[2026-01-01,2026-02-01)'],
  ['hstore', { a: 'b' }, { hstoreType: 'object' }],
  ['cube', [1, 2]],
];
const MYSQL: Sample[] = [
  ['tinyint mediumint double year', 7],
  ['bit binary varbinary tinyblob blob longblob', Buffer.from([1])],
  ['tinytext longtext', 'a'],
  ['datetime', new Date(0)],
  ['set', ['a'], { enum: ['a', 'b'] }],
  ['point geometry', 'POINT(1 2)'],
  ['linestring', 'LINESTRING(1 2,3 4)'],
  ['polygon', 'POLYGON((0 0,1 0,1 1,0 0))'],
];

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'the result of TypeORM', (start, dialect, kind) => {
  @Entity('sample')
  class Row {
    @PrimaryGeneratedColumn() id!: number;
    @Column('int', { default: 0 }) amount!: number;
    @DeleteDateColumn() deletedAt?: Date;
  }
  const values: Record<string, unknown> = {};
  for (const [types, value, options] of [...SHARED, ...(dialect === 'postgres' ? POSTGRES : MYSQL)])
    for (const type of types.split(' ')) {
      const name = `${type.replace('-', '_')}${options?.array ? 's' : ''}`;
      Column({ type: type as 'int', nullable: true, ...options })(Row.prototype, name);
      values[name] = value;
    }

  let database: TestDatabase;
  let dataSource: DataSource;
  let rows: Repository<Row>;
  let calls: IdempotencyService;
  let earlierCalls: IdempotencyService;
  const locks = new LockService({ stores: { default: memoryStore() } });
  const runsAgain = () => Promise.reject(new Error('The work has run again.'));
  const load = (id: number) => rows.findOneByOrFail({ id });
  const insert = async () => (await rows.save(rows.create(values))).id;

  beforeAll(async () => {
    database = await start();
    dataSource = await database.connect({ entities: [Row], synchronize: true });
    guardDataSource(dataSource, locks);
    rows = dataSource.getRepository(Row);
    const store = memoryIdempotencyStore();
    calls = new IdempotencyService({ store, locks });
    const release = await import(join(sourcesOf('1.0'), 'libs/distributed-lock/src/idempotency/index.ts'));
    earlierCalls = new release.IdempotencyService({ store });
  });
  afterAll(async () => {
    await Promise.all([calls.close({ graceMs: 0 }), earlierCalls.close({ graceMs: 0 }), locks.close(0)]);
    await dataSource.destroy();
    await database.stop();
  });

  const METHODS: Record<string, (id: number) => Promise<unknown>> = {
    insert: () => rows.insert([{ ...values }, {}]),
    upsert: (id) => rows.upsert({ id, amount: 1 }, ['id']),
    update: (id) => rows.update(id, { amount: 1 }),
    updateAll: () => rows.updateAll({ amount: 1 }),
    increment: (id) => rows.increment({ id }, 'amount', 1),
    decrement: (id) => rows.decrement({ id }, 'amount', 1),
    softDelete: (id) => rows.softDelete(id),
    restore: (id) => rows.restore(id),
    delete: (id) => rows.delete(id),
    deleteAll: () => rows.deleteAll(),
    clear: () => rows.clear(),
    save: () => rows.save(rows.create(values)),
    preload: (id) => rows.preload({ id }),
    remove: async (id) => rows.remove(await load(id)),
    softRemove: async (id) => rows.softRemove(await load(id)),
    recover: async (id) => rows.recover(await load(id)),
    findAndCount: () => rows.findAndCount(),
    'the aggregates': () =>
      Promise.all([rows.count(), rows.exists(), rows.sum('amount'), rows.average('amount')]),
    getRawAndEntities: () => rows.createQueryBuilder().getRawAndEntities(),
    returning: (id) => rows.createQueryBuilder().delete().where({ id }).returning('*').execute(),
    'a raw read': () => rows.query('SELECT * FROM sample'),
    'a raw write': () => rows.query('UPDATE sample SET amount = 2'),
  };
  if (kind === 'mysql') delete METHODS['returning']; // MySQL has no RETURNING.

  it.each(Object.entries(METHODS))('is replayed for %s, also by release 1.0', async (name, method) => {
    const id = await insert();
    const first = await calls.runOnce(name, {}, () => method(id));
    expect(await calls.runOnce(name, {}, runsAgain)).toEqual(first);
    const classes = { 'typeorm:sample': { type: Row } }; // as its DataSource would name the entity
    expect(await earlierCalls.runOnce(name, { classes }, runsAgain)).toEqual(first);
  });

  it('keeps the classes of all columns', async () => {
    const first = await calls.runOnce('columns', {}, () => insert().then(load));
    const typesOf = (row: Row) =>
      Object.values(row)
        .flat()
        .map((value) => value?.constructor.name);
    expect(typesOf(await calls.runOnce<Row>('columns', {}, runsAgain))).toEqual(typesOf(first));
  });

  it('keeps its class if that is registered', async () => {
    const classes = { UpdateResult: { type: UpdateResult } };
    await calls.runOnce('registered', { classes }, () => rows.updateAll({ amount: 3 }));
    expect(await calls.runOnce('registered', { classes }, runsAgain)).toBeInstanceOf(UpdateResult);
  });

  it("is not confused with an application's class of the same name", async () => {
    class DeleteResult {
      raw = [];
      isEmpty() {
        return this.raw.length === 0;
      }
    }
    await calls.runOnce('own class', {}, () => new DeleteResult());
    await expect(calls.runOnce('own class', {}, runsAgain)).rejects.toMatchObject({
      code: 'IDEMPOTENCY_RESULT_OMITTED',
    });
  });
});

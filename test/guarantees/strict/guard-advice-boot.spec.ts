// The guard's advice on entities and tables that it cannot guard. After the fix, a paused owner must not overwrite its successor.
import {
  addLockTokenColumn,
  createLockTables,
  FencedBy,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import {
  Column,
  type ColumnOptions,
  Entity,
  JoinColumn,
  ManyToOne,
  PrimaryColumn,
  type QueryRunner,
} from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { type Owners, withOwners } from '../../support/owners.js';
import { apart, outcomeOf } from './contention.js';

type Bill = new () => { id: number; number: number; due: number };

interface Model {
  readonly key?: string | null;
  readonly hasToken?: boolean;
  /** Options of the column `number`. */
  readonly number?: ColumnOptions;
  readonly acceptCascades?: string;
}

function bill({ key = 'bill:<number>', hasToken = true, number, acceptCascades }: Model = {}): Bill {
  @Entity('bill')
  class Row {
    @PrimaryColumn('int') id!: number;
    @Column({ type: 'int', default: 1, ...number }) number!: number;
    @Column('int', { default: 100 }) due!: number;
  }
  if (key) FencedBy(key, { acceptCascades })(Row);
  if (hasToken) LockTokenColumn()(Row.prototype, 'lockToken');
  return Row;
}

function withSecondToken(Row: Bill): Bill {
  Column('bigint', { name: 'lockToken', default: 0 })(Row.prototype, 'revision');
  return Row;
}

/** Each bill belongs to the order with its number. */
function withOrder(Row: Bill, onDelete?: 'CASCADE', key?: string) {
  @Entity('purchase')
  class Order {
    @PrimaryColumn('int') id!: number;
  }
  if (key) FencedBy(key)(Order);
  if (key) LockTokenColumn()(Order.prototype, 'lockToken');
  ManyToOne(() => Order, { onDelete })(Row.prototype, 'order');
  JoinColumn({ name: 'number' })(Row.prototype, 'order');
  return [Row, Order] as const;
}

type Entities = readonly [Bill, ...(new () => object)[]];
const cascading = () => withOrder(bill(), 'CASCADE');

const MODELS: [advice: string, wrong: () => Entities, fixed?: () => Entities][] = [
  ["Write @FencedBy('…:<id>') above the class", () => [bill({ key: null })]],
  ['Write @LockTokenColumn() lockToken', () => [bill({ hasToken: false })]],
  ['It has <id>, <number>', () => [bill({ key: 'bill:<no>' })]],
  ['as <lockToken> and as <revision>. Keep the first', () => [withSecondToken(bill())]],
  ['Use a text, integer, uuid or boolean column', () => [bill({ number: { type: 'float' } })]],
  ['Remove insert: false', () => [bill({ number: { insert: false } })]],
  ['Remove select: false', () => [bill({ number: { select: false } })]],
  [
    "{ acceptCascades: 'why' }",
    cascading,
    () => withOrder(bill({ acceptCascades: 'orders stay' }), 'CASCADE'),
  ],
  ['remove the rule', cascading, () => withOrder(bill())],
  ['fence both by one key', cascading, () => withOrder(bill(), 'CASCADE', 'bill:<id>')],
];

const sql =
  (...statements: string[]) =>
  async (runner: QueryRunner) => {
    for (const statement of statements) await runner.query(statement);
  };

interface Schema {
  readonly advice: string;
  readonly dialect?: TestDatabase['dialect'];
  spoil(runner: QueryRunner): Promise<unknown>;
  migrate(runner: QueryRunner): Promise<unknown>;
}

const SCHEMAS: Schema[] = [
  {
    advice: 'await createLockTables(runner)',
    spoil: sql('DROP TABLE lock_fence'),
    migrate: createLockTables,
  },
  {
    advice: 'Add it in a migration, with addLockTokenColumn()',
    spoil: (runner) => runner.dropColumn('bill', 'lockToken'),
    migrate: (runner) => addLockTokenColumn(runner, 'bill'),
  },
  {
    advice: 'set its NULL values to 0, and then alter it to bigint NOT NULL DEFAULT 0',
    dialect: 'postgres',
    spoil: sql('ALTER TABLE bill DROP "lockToken", ADD "lockToken" bigint'),
    migrate: sql(
      'UPDATE bill SET "lockToken" = 0 WHERE "lockToken" IS NULL',
      'ALTER TABLE bill ALTER "lockToken" SET NOT NULL, ALTER "lockToken" SET DEFAULT 0',
    ),
  },
  {
    advice: 'Run ALTER TABLE bill ENGINE = InnoDB',
    dialect: 'mysql',
    spoil: sql('ALTER TABLE bill ENGINE = MyISAM'),
    migrate: sql('ALTER TABLE bill ENGINE = InnoDB'),
  },
];

const firstLock = async (owners: Owners) => (await owners.add()).locks.withLock('bill:1', () => undefined);

/** Runs `work` on a DataSource without the guard, as TypeORM's command line runs a migration. */
async function migration(owners: Owners, work: (runner: QueryRunner) => Promise<unknown>) {
  const runner = (await owners.add({ plain: true })).dataSource.createQueryRunner();
  await work(runner).finally(() => runner.release());
}

async function expectFenced(owners: Owners, Row: Bill) {
  const [paused, successor] = [await owners.add(), await owners.add()];
  const old = await owners.hold(paused, 'bill:1');
  const current = await owners.takeOver(old, successor);
  await apart(() => current.run(() => successor.repository(Row).update(1, { due: 70 })));
  const stale = apart(() => old.run(() => paused.repository(Row).update(1, { due: 105 })));
  expect(await outcomeOf(stale)).toBe('FENCED_OUT');
  expect(await successor.repository(Row).find()).toMatchObject([{ due: 70 }]);
}

const addBill = sql('INSERT INTO bill (id) VALUES (1)');

describeOnDatabases(['sqlite'], 'the advice of the guard on entities', (start) => {
  it.each(MODELS.map(([advice, wrong, fixed = (): Entities => [bill()]]) => ({ advice, wrong, fixed })))(
    'is safe: $advice',
    async ({ advice, wrong, fixed }) => {
      const entities = fixed();
      await withOwners(
        start,
        async (owners) => {
          await expect(owners.add({}, { entities: [...wrong()] })).rejects.toThrow(advice);
          if (entities.length > 1) await migration(owners, sql('INSERT INTO purchase (id) VALUES (1)'));
          await migration(owners, addBill);
          await expectFenced(owners, entities[0]);
        },
        entities,
      );
    },
  );
});

describeOnDatabases(['postgres', 'mariadb'], 'the advice of the guard on tables', (start, dialect) => {
  it.each(SCHEMAS.filter((one) => (one.dialect ?? dialect) === dialect))(
    'is safe: $advice',
    ({ advice, spoil, migrate }) => {
      const Row = bill();
      return withOwners(
        start,
        async (owners) => {
          await migration(owners, addBill);
          await migration(owners, spoil);
          await expect(firstLock(owners)).rejects.toThrow(advice);
          await migration(owners, migrate);
          await expectFenced(owners, Row);
        },
        [Row],
      );
    },
  );
});

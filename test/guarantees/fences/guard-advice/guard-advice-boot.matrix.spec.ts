// The guard's advice on entities and tables that it cannot guard. After the fix, a paused owner must not overwrite its successor.
import {
  addLockTokenColumn,
  createLockTables,
  FencedBy,
  fencedTransaction,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import {
  Column,
  Entity,
  JoinColumn,
  ManyToOne,
  PrimaryColumn,
  type QueryRunner,
  Tree,
  TreeParent,
} from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { withOwners } from '../../../support/owners.js';
import { addBill, type Bill, bill, expectFenced, firstLock, migration, sql } from './boot-programs.js';
import { apart, outcomeOf } from '../early-reads/contention.js';

function withSecondToken(Row: Bill): Bill {
  Column('bigint', { name: 'lockToken', default: 0 })(Row.prototype, 'revision');
  return Row;
}

/** Adds an `Order` entity, and a many-to-one relation to it that uses the bill's `number` column as the foreign key. */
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

/**
 * Two entities that map to the table `bill`. `keys` are the `@FencedBy` keys of their base class, the first entity and
 * the second, in that order.
 */
function sharingTable(...keys: (string | undefined)[]): Entities {
  abstract class Base {
    @PrimaryColumn('int') id!: number;
    @Column('int', { default: 1 }) number!: number;
    @Column('int', { default: 100 }) due!: number;
  }
  @Entity('bill')
  class Full extends Base {}
  @Entity('bill', { synchronize: false })
  class Summary extends Base {}
  for (const [index, target] of [Base, Full, Summary].entries()) {
    const key = keys[index];
    if (key) FencedBy(key)(target);
    if (key) LockTokenColumn()(target.prototype, 'lockToken');
  }
  return [Summary, Full];
}

function asTree(Row: Bill): Bill {
  Tree('materialized-path')(Row);
  TreeParent()(Row.prototype, 'parent');
  return Row;
}

function withSecondLock(Row: Bill): Bill {
  FencedBy('bill:<id>')(Row);
  return Row;
}

const KEY = 'bill:<number>';
const SHARED_TABLE = 'and the @LockTokenColumn() to a base class of both, and keep no other @FencedBy';
const PREFIXED = { from: (stored: number) => `B-${stored}`, to: (text?: string) => text?.slice(2) };
const AS_NUMBER = { from: Number, to: (value: unknown) => value };

type Entities = readonly [Bill, ...(new () => object)[]];
const cascading = () => withOrder(bill(), 'CASCADE');

const MODELS: [advice: string, wrong: () => Entities, fixed?: () => Entities][] = [
  ["Write @FencedBy('…:<id>') above the class", () => [bill({ key: null })]],
  ['Write @LockTokenColumn() lockToken', () => [bill({ hasToken: false })]],
  ['It has <id>, <number>', () => [bill({ key: 'bill:<no>' })]],
  ['as <lockToken> and as <revision>. Keep the first', () => [withSecondToken(bill())]],
  ['Use a text, integer, uuid or boolean column', () => [bill({ number: { type: 'float' } })]],
  ['Remove insert: false', () => [bill({ number: { insert: false } })]],
  [
    'Remove insert: false and asExpression',
    () => [bill({ number: { asExpression: 'id', generatedType: 'STORED' } })],
  ],
  [
    'A transformer must keep the text of its values',
    () => [bill({ number: { type: 'bigint', transformer: PREFIXED } })],
    () => [bill({ number: { type: 'bigint', transformer: AS_NUMBER } })],
  ],
  ['one lock protects a row, so keep one of them', () => [withSecondLock(bill())]],
  [SHARED_TABLE, () => sharingTable(undefined, KEY), () => sharingTable(KEY)],
  [SHARED_TABLE, () => sharingTable(KEY, undefined, 'bill:<id>'), () => sharingTable(KEY)],
  [
    'needs a reason in acceptCascades',
    () => withOrder(bill({ acceptCascades: ' ' }), 'CASCADE'),
    () => withOrder(bill({ acceptCascades: 'orders stay' }), 'CASCADE'),
  ],
  ['Remove select: false', () => [bill({ number: { select: false } })]],
  [
    "{ acceptCascades: 'why' }",
    cascading,
    () => withOrder(bill({ acceptCascades: 'orders stay' }), 'CASCADE'),
  ],
  ['remove the rule', cascading, () => withOrder(bill())],
  ['fence both by one key', cascading, () => withOrder(bill(), 'CASCADE', 'bill:<id>')],
];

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

describeOnDatabases(['sqlite'], 'the advice of the guard on entities', (start) => {
  it.each(MODELS.map(([advice, wrong, fixed = (): Entities => [bill()]]) => ({ advice, wrong, fixed })))(
    'is safe: $advice',
    async ({ advice, wrong, fixed }) => {
      const entities = fixed();
      await withOwners(
        start,
        async (owners) => {
          await expect(async () => owners.add({}, { entities: [...wrong()] })).rejects.toThrow(advice);
          if (entities[1]?.name === 'Order')
            await migration(owners, sql('INSERT INTO purchase (id) VALUES (1)'));
          await migration(owners, addBill);
          await expectFenced(owners, entities[0]);
        },
        entities,
      );
    },
  );

  it('is safe for a tree', () => {
    const [Row, Order] = withOrder(asTree(bill({ key: null, hasToken: false })), undefined, 'bill:<id>');
    return withOwners(
      start,
      async (owners) => {
        await expect(owners.add({}, { entities: [asTree(bill())] })).rejects.toThrow(
          'Remove @FencedBy and the token column. Write it in fencedTransaction(), under the lock of a fenced entity',
        );
        await migration(owners, sql('INSERT INTO purchase (id) VALUES (1)'));
        await migration(owners, addBill);
        const [paused, successor] = [await owners.add(), await owners.add()];
        const setDue = ({ dataSource }: typeof paused, due: number) =>
          fencedTransaction((manager) => manager.update(Row, 1, { due }), { dataSource });
        const old = await owners.hold(paused, 'bill:1');
        const current = await owners.takeOver(old, successor);
        await apart(() => current.run(() => setDue(successor, 70)));

        expect(await outcomeOf(apart(() => old.run(() => setDue(paused, 105))))).toBe('FENCED_OUT');
        expect(await successor.repository(Row).find()).toMatchObject([{ due: 70 }]);
      },
      [Row, Order],
    );
  });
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

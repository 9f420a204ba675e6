// Correct programs on one healthy server, in which a token or an id does not mean what it usually does. None may be rejected as
// an old read, and no query may change. differential/turns.both.spec.ts generates more.
import { AsyncResource } from 'node:async_hooks';

import { FencedBy, guardDataSource, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';
import {
  Column,
  type DataSource,
  Entity,
  type EntityManager,
  PrimaryColumn,
  type SelectQueryBuilder,
} from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners, withOwners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { apart } from '../early-reads/contention.js';
import { Account, ENTITIES, Line } from './accounts.js';

@Entity()
@FencedBy('account:<accountId>')
class Reading {
  @PrimaryColumn({ type: Date, precision: 6 }) takenAt!: Date;
  @Column('varchar', { length: 40 }) accountId!: string;
  @Column('int', { default: 0 }) value!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('account:<accountId>')
class Mandate {
  @PrimaryColumn('varchar', { length: 40 }) id!: string;
  @Column('varchar', { length: 40 }) accountId!: string;
  @Column('varchar', { length: 40, unique: true }) reference!: string;
  @Column('int', { default: 0 }) value!: number;
  @LockTokenColumn() lockToken!: number;
}

const locked = <T>({ locks }: Owner, id: string, work: () => Promise<T>) =>
  apart(() => locks.withLock(`account:${id}`, work));

type Query = (builder: SelectQueryBuilder<Account>) => SelectQueryBuilder<Account>;

/** An added column would change each of these, or make it invalid. */
const QUERIES: Record<string, Query> = {
  'groups its rows': (builder) => builder.select(['a.id', 'a.paid']).groupBy('a.id').addGroupBy('a.paid'),
  'has only distinct rows': (builder) => builder.distinct(),
  'has a UNION in its condition': (builder) =>
    builder.select('a.id').withDeleted().where("a.id = 'none' UNION SELECT 'other'"),
  'loads no column of the entity': (builder) => builder.select('COUNT(*)', 'total'),
  'has a replaced getQuery()': (builder) => {
    const sql = builder.select('a.id').getQuery();
    return Object.assign(builder, { getQuery: () => `${sql} UNION SELECT 'other'` });
  },
  'has a replaced getQueryAndParameters()': (builder) => {
    const build = builder.select('a.id').getQueryAndParameters.bind(builder);
    const getQueryAndParameters = () => [`${build()[0]} UNION SELECT 'other'`, build()[1]];
    return Object.assign(builder, { getQueryAndParameters });
  },
  'reads another table': (builder) => {
    builder.expressionMap.mainAlias!.tablePath = 'receipt';
    return builder.select('a.id').withDeleted().where('1 = 1');
  },
  'reads a common table expression of the same name': (builder) =>
    builder.select('a.id').withDeleted().addCommonTableExpression('SELECT id FROM receipt', 'account'),
};

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'On one healthy server', (start, dialect) => {
  const sent = new SentStatements();
  let owners: Owners;
  let owner: Owner;
  let manager: EntityManager;
  let plain: DataSource;
  let id: string;
  let rows = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [...ENTITIES, Reading, Mandate]);
    owner = await owners.add({}, { logger: sent });
    ({ manager } = owner.dataSource);
    plain = (await owners.add({ plain: true })).dataSource;
  });
  beforeEach(async () => {
    id = `row${++rows}`;
    await locked(owner, id, () => manager.insert(Account, { id }));
  });
  afterAll(() => owners.stop());

  /** Gives the account the token of an owner between the last one and the present one. */
  const raiseToken = () =>
    `UPDATE account SET ${plain.driver.escape('lockToken')} = ${owner.locks.runtime.leases[0]!.token - 1} WHERE id = '${id}'`;
  const paid = async () => (await plain.manager.findOneByOrFail(Account, { id })).paid;

  it.each(Object.entries(QUERIES))('a query stays as it is if it %s', async (_, change) => {
    const query = ({ manager }: DataSource) => change(manager.createQueryBuilder(Account, 'a').where({ id }));
    sent.take();

    const loaded = await locked(owner, id, () => query(owner.dataSource).getRawAndEntities());

    expect(loaded).toEqual(await query(plain).getRawAndEntities());
    expect(sent.take().filter((sql) => sql.includes('lockversion'))).toEqual([]);
  });

  it('neither the builder nor its raw rows show the selected version', async () => {
    const query = ({ manager }: DataSource) =>
      manager.createQueryBuilder(Account, 'a').leftJoinAndSelect('a.lines', 'l').where({ id });
    const results = async (builder: SelectQueryBuilder<Account>) => [
      await Promise.all([builder.getRawAndEntities(), builder.getRawMany(), builder.getManyAndCount()]),
      builder.getQuery(),
    ];
    sent.take();

    expect(await locked(owner, id, () => results(query(owner.dataSource)))).toEqual(
      await results(query(plain)),
    );
    expect(sent.take().filter((sql) => sql.includes('lockversion'))).toHaveLength(2);
  });

  it('a query outside its lock, or under the lock of another entity, selects no version', async () => {
    const find = () => manager.findOneBy(Account, { id });
    let late!: () => Promise<unknown>;
    await owner.locks.withLock(`account:${id}`, () => void (late = AsyncResource.bind(find)));
    sent.take();

    await apart(find);
    await apart(() => owner.locks.withLock('report', find));
    await late();

    expect(sent.take().filter((sql) => sql.includes('lockversion'))).toEqual([]);
  });

  it('a write passes after unfenced() has restored its row', async () => {
    await locked(owner, id, async () => {
      const account = await manager.findOneByOrFail(Account, { id });
      await unfenced('a restore', () => manager.query(raiseToken()));
      await manager.update(Account, id, { paid: account.paid + 10 });
    });

    expect(await paid()).toBe(10);
  });

  it('a write passes after raw SQL that the guard allows has restored its row', async () => {
    const lenient = await owners.add({ unfencedWrites: 'allow' });
    await locked(lenient, id, async () => {
      const { manager } = lenient.dataSource;
      const account = await manager.findOneByOrFail(Account, { id });
      const token = `${plain.driver.escape('lockToken')} = ${lenient.locks.runtime.leases[0]!.token - 1}`;
      await manager.query(`UPDATE account SET ${token} WHERE id = '${id}'`);
      await manager.update(Account, id, { paid: account.paid + 10 });
    });

    expect(await paid()).toBe(10);
  });

  it('an unchanged save() passes after another program has inserted its row again', async () => {
    const saving = locked(owner, id, async () => {
      const account = await manager.findOneByOrFail(Account, { id });
      await plain.manager.delete(Account, id);
      await plain.manager.insert(Account, { id });
      return manager.save(account);
    });

    await expect(saving).resolves.toMatchObject({ id });
  });

  describe('with two rows of one lock that different owners have written', () => {
    const ids = () => [`${id}a`, `${id}b`] as const;
    beforeEach(async () => {
      for (const one of ids())
        await locked(owner, id, async () => {
          await manager.insert(Line, { id: one, accountId: id });
          await manager.insert(Mandate, { id: one, accountId: id, reference: one });
        });
    });

    it('a loaded object may get the id of the other row', async () => {
      const [older, newer] = ids();
      await locked(owner, id, async () =>
        manager.remove(Object.assign(await manager.findOneByOrFail(Line, { id: older }), { id: newer })),
      );

      expect(await plain.manager.findBy(Line, { accountId: id })).toMatchObject([{ id: older }]);
    });

    it('a condition that only looks like an id may reach the other row', async () => {
      const [older] = ids();
      const isOtherRow = dialect === 'postgres' ? 'id = :older IS FALSE' : 'id = :older XOR 1';
      await locked(owner, id, async () => {
        await manager.findOneByOrFail(Line, { id: older });
        const update = manager.createQueryBuilder().update(Line).set({ paid: 10 });
        await update.where({ accountId: id }).andWhere(`(${isOtherRow})`, { older }).execute();
      });

      expect(await plain.manager.findBy(Line, { accountId: id, paid: 10 })).toMatchObject([{ id: ids()[1] }]);
    });

    it('an upsert may meet the other row by a unique key', async () => {
      const [older, newer] = ids();
      await locked(owner, id, async () => {
        await manager.remove(await manager.findOneByOrFail(Mandate, { id: older }));
        const values = { id: older, accountId: id, reference: newer, value: 10 };
        await manager
          .createQueryBuilder()
          .insert()
          .into(Mandate)
          .values(values)
          .orUpdate(['value'], ['reference'])
          .execute();
      });

      expect(await plain.manager.findBy(Mandate, { accountId: id })).toMatchObject([
        { id: newer, value: 10 },
      ]);
    });
  });

  it('two rows may have ids that differ by less than a millisecond', async () => {
    const takenAt = new Date(2026, 0, 1, 12, 0, rows);
    await locked(owner, id, () => manager.insert(Reading, { takenAt, accountId: id }));
    const [at, account, token] = ['takenAt', 'accountId', 'lockToken'].map((name) =>
      plain.driver.escape(name),
    );
    const later = dialect === 'postgres' ? "interval '1 microsecond'" : 'INTERVAL 1 MICROSECOND';
    await plain.query(
      `INSERT INTO reading (${at}, ${account}, ${token}) SELECT ${at} + ${later}, ${account}, ${token} - 1 FROM reading`,
    );

    await locked(owner, id, async () => {
      await manager.find(Reading, { where: { accountId: id }, order: { takenAt: 'ASC' } });
      await manager.update(Reading, { takenAt }, { value: 10 });
    });

    expect(await plain.manager.countBy(Reading, { value: 10 })).toBe(1);
  });

  it('a row may be saved into another database, under the lock of both', async () => {
    await withOwners(
      start,
      async ({ database }) => {
        const archive = await database.connect({ entities: ENTITIES });
        guardDataSource(archive, owner.locks);
        await locked(owner, id, () => archive.manager.insert(Account, { id, paid: 5 }));

        await locked(owner, id, async () =>
          archive.manager.save(await manager.findOneByOrFail(Account, { id })),
        );

        expect(await archive.manager.findBy(Account, { id })).toMatchObject([{ paid: 0 }]);
        await archive.destroy();
      },
      ENTITIES,
    );
  });
});

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql'],
  'With tables and roles of its own',
  (start, dialect) => {
    /** Runs `statements` as the admin, and returns an owner that logs in as the role. */
    async function restricted(
      owners: Owners,
      statements: (role: string) => readonly string[],
    ): Promise<Owner> {
      const url = new URL(owners.database.place.replace('mariadb:', 'mysql:'));
      const role = `${url.pathname.slice(1)}_role`;
      const admin = await owners.database.connect();
      const create = dialect === 'postgres' ? `CREATE ROLE ${role} LOGIN` : `CREATE USER ${role}`;
      for (const sql of [create, `GRANT ALL ON lock_fence TO ${role}`, ...statements(role)])
        await admin.query(sql);
      return owners.add({}, { url: Object.assign(url, { username: role, password: '' }).href });
    }
    const onAccounts = (work: (owners: Owners) => Promise<unknown>) => withOwners(start, work, ENTITIES);

    it('a query under the lock works if its role may not read the token', () =>
      onAccounts(async (owners) => {
        const token = dialect === 'postgres' ? '"lockToken"' : 'lockToken';
        const owner = await restricted(owners, (role) => [
          "INSERT INTO account (id, paid) VALUES ('a', 5)",
          `GRANT ALL ON line TO ${role}`,
          `GRANT ALL ON account_receipts_receipt TO ${role}`,
          `GRANT SELECT (id, paid), INSERT (${token}) ON account TO ${role}`,
        ]);
        const options = { select: { id: true, paid: true }, withDeleted: true };

        expect(await locked(owner, 'a', () => owner.dataSource.manager.find(Account, options))).toEqual([
          { id: 'a', paid: 5 },
        ]);
      }));

    it("one lock may write two rows whose ids are equal, if the table's key has another column", () =>
      onAccounts(async (owners) => {
        const admin = await owners.database.connect();
        const [account, token] = ['accountId', 'lockToken'].map((name) => admin.driver.escape(name));
        await admin.query('DROP TABLE line');
        await admin.query(
          `CREATE TABLE line (id varchar(40), paid int, ${account} varchar(40), ${token} bigint NOT NULL, PRIMARY KEY (id, paid))`,
        );
        await admin.query("INSERT INTO line VALUES ('l', 1, 'a', 1), ('l', 2, 'a', 2)");
        const owner = await owners.add();
        const { manager } = owner.dataSource;

        const { affected } = await locked(owner, 'a', async () => {
          await manager.findOneByOrFail(Line, { id: 'l', paid: 1 });
          return manager.update(Line, { id: 'l', paid: 2 }, { paid: 3 });
        });

        expect(affected).toBe(1);
      }));

    if (dialect !== 'postgres') return;

    const ofTenant = "tenant = current_setting('app.tenant')";
    it.each<[string, readonly string[]]>([
      [
        'a policy',
        ['ALTER TABLE account ENABLE ROW LEVEL SECURITY', `CREATE POLICY own ON account USING (${ofTenant})`],
      ],
      [
        'a view',
        [
          'ALTER TABLE account RENAME TO accounts',
          `CREATE VIEW account AS SELECT * FROM accounts WHERE ${ofTenant}`,
        ],
      ],
    ])('one lock may write the rows of two tenants that %s keeps apart', (_, separation) =>
      onAccounts(async (owners) => {
        const owner = await restricted(owners, (role) => [
          'DROP TABLE account_receipts_receipt',
          'ALTER TABLE account RENAME TO replaced',
          'CREATE TABLE account (LIKE replaced INCLUDING DEFAULTS, tenant text, PRIMARY KEY (tenant, id))',
          `INSERT INTO account (tenant, id, paid, "lockToken") VALUES ('home', 'a', 5, 1), ('away', 'a', 0, 2)`,
          ...separation,
          `GRANT ALL ON ALL TABLES IN SCHEMA public TO ${role}`,
        ]);

        const { affected } = await locked(owner, 'a', () =>
          owner.dataSource.transaction(async (manager) => {
            await manager.query("SET LOCAL app.tenant = 'home'");
            const { paid } = await manager.findOneByOrFail(Account, { id: 'a' });
            await manager.query("SET LOCAL app.tenant = 'away'");
            return manager.update(Account, 'a', { paid });
          }),
        );

        expect(affected).toBe(1);
      }),
    );
  },
);

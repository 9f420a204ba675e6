/* The helpers for TypeORM use the tenant that they are given, or reject it. */
import { memoryStore } from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
  readAndFence,
  transition,
  withRowLock,
} from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, EntityManager, PrimaryColumn, type QueryRunner, type Repository } from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';

class Row {
  @PrimaryColumn('int') id!: number;
  @Column('text') tenant!: string;
  @Column('text') status!: string;
  @LockTokenColumn() lockToken?: number;
}

const HELPERS: Record<string, (bills: Repository<Row>, id: Partial<Row>) => Promise<unknown>> = {
  transition: (bills, id) => transition(bills, id, 'OPEN', 'VOID'),
  withRowLock: (bills, id) => withRowLock(bills, id, (row) => row),
  readAndFence: (bills, id) => readAndFence(bills.target, id),
};

/** As with a tenant's schema, the table's name then means other rows on this connection. */
async function showOnlyNorth(runner: QueryRunner): Promise<void> {
  await runner.query("CREATE TEMPORARY TABLE own AS SELECT * FROM bill WHERE tenant = 'north'");
  await runner.query('ALTER TABLE own RENAME TO bill');
}

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'A helper', (start, dialect) => {
  const opened = new Opened();
  afterEach(() => jest.restoreAllMocks());

  async function setUp() {
    class Bill extends Row {}
    Reflect.decorate([Entity('bill'), FencedBy('bill:<id>')], Bill);
    const database = opened.server(await start());
    const source = await database.connect({ entities: [Bill], synchronize: true });
    const admin = await database.connect({ entities: [Bill] });
    await createLockTables(admin);
    await admin.query(
      "INSERT INTO bill (id, tenant, status) VALUES (1, 'north', 'OPEN'), (2, 'south', 'OPEN')",
    );
    const locks = opened.service(memoryStore());
    guardDataSource(source, locks);
    const runner = source.createQueryRunner();
    opened.atEnd(() => runner.release());
    return {
      admin,
      source,
      runner,
      locks,
      bills: source.getRepository(Bill),
      read: (id: number, manager = runner.manager) =>
        locks.withLock(`bill:${id}`, () => readAndFence(Bill, id, { manager })),
      takeOver: () => admin.query('UPDATE lock_fence SET token = token + 1'),
    };
  }

  it.each(Object.entries(HELPERS))('%s() rejects a tenant in an id, but not a row', async (_, helper) => {
    const { admin, bills, locks } = await setUp();
    await locks.withLock('bill:1', async () => {
      const ofOtherTenant = { id: 1, tenant: 'south' };
      await expect(async () => helper(bills, ofOtherTenant)).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringMatching(/<tenant>.*findOneByOrFail/),
      });
      await expect(bills.findOneByOrFail(ofOtherTenant)).rejects.toThrow('Could not find');
      const row = await bills.findOneByOrFail({ id: 1, tenant: 'north' });
      expect(row.status).toBe('OPEN');
      for (const id of [{ id: 1 }, row, { ...row, status: 'OUTDATED' }]) {
        await admin.query("UPDATE bill SET status = 'OPEN'");
        expect(await helper(bills, id)).toBeTruthy();
      }
    });
  });

  it("reads on the request's connection, also for parallel calls", async () => {
    const { runner, read } = await setUp();
    await showOnlyNorth(runner);
    expect(await Promise.all([read(1), read(2)])).toMatchObject([{ tenant: 'north' }, null]);
  });

  it("rejects an owner that becomes stale just before its read on the request's connection", async () => {
    const { runner, read, takeOver } = await setUp();
    const query = runner.query.bind(runner);
    jest.spyOn(runner, 'query').mockImplementation(async (...args) => {
      if (args[0].startsWith(dialect === 'postgres' ? 'WITH' : 'SELECT')) await takeOver();
      return query(...args);
    });
    await expect(read(1)).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });

  it("takes its connection from the request's copy of the DataSource", async () => {
    const { source, runner, read } = await setUp();
    await showOnlyNorth(runner);
    const copy = Object.assign(Object.create(source), { createQueryRunner: () => runner });
    expect(await read(2, new EntityManager(copy))).toBeNull();
  });

  it('ignores the manager of a replica, of a released runner, and of another DataSource', async () => {
    const { admin, source, runner, read } = await setUp();
    const replica = source.createQueryRunner('slave');
    const uses = [jest.spyOn(replica, 'query'), jest.spyOn(admin, 'createQueryRunner')];
    await runner.release();
    for (const { manager } of [replica, runner, admin])
      expect(await read(1, manager)).toMatchObject({ id: 1 });
    expect(uses.flatMap(({ mock }): unknown[] => mock.calls)).toEqual([]);
  });
});

/* Runs the payment guide with the recipe for row-level security, as a role that owns no table. */
import { AsyncResource } from 'node:async_hooks';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { join } from 'node:path';

import { type DistributedLockOptions, IdempotencyService, LockService } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { RUNNER, textOf } from '../../../support/processes/command-line.js';
import { type Orm, POLICY, writeManual } from './policy-files.js';
import { type Charge, CRASHED_INVOICE, type Manual, startReplica, TENANTS } from './policy-replica.js';

/** Both tenants have the invoices 1 to 3, and only one has 4. Each amount is unique. A trigger counts the bookings. */
const TABLES = `
  CREATE TABLE invoice (tenant text, id int, amount int, status text DEFAULT 'OPEN', "chargeId" text,
    bookings int DEFAULT 0, "lockToken" bigint NOT NULL DEFAULT 0, PRIMARY KEY (tenant, id));
  INSERT INTO invoice SELECT 'north', id, 100 + id FROM generate_series(1, 4) id;
  INSERT INTO invoice SELECT 'south', id, 200 + id FROM generate_series(1, 3) id;
  CREATE FUNCTION count_booking() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN NEW.bookings = OLD.bookings + 1; RETURN NEW; END';
  CREATE TRIGGER booked BEFORE UPDATE OF "chargeId" ON invoice FOR EACH ROW EXECUTE FUNCTION count_booking()`;

describeOnDatabases(['postgres'], 'The recipe for row-level security', (start) => {
  describe.each<Orm>(['TypeORM', 'Prisma'])('with %s', (orm) => {
    const opened = new Opened();
    const environment = { ...process.env };
    let folder: string, manual: Manual, admin: DataSource;
    /** The provider's charges: the amount of each key. */
    let charges: Map<string, number>;
    let afterFirstRequest: (card: string) => unknown;

    const charge: Charge = async ({ amount, card }, key) => {
      if (!charges.has(key)) {
        charges.set(key, amount);
        await afterFirstRequest(card);
      }
      if (card === 'tok_declined') throw new manual.CardDeclined();
      return { id: `ch_${charges.get(key)}` };
    };
    const timeOut = () => Promise.reject(new Error('timeout'));

    async function replica(options?: DistributedLockOptions) {
      const { app, pay } = await startReplica(manual, charge, options);
      opened.atEnd(() => app.close());
      return {
        app,
        pay,
        payForBoth: (id: number) => Promise.all(TENANTS.map((tenant) => pay(tenant, id))),
        unfinished: () => app.get(IdempotencyService).unfinished(),
      };
    }

    async function expectBookedOnce(...amounts: number[]): Promise<void> {
      expect([...charges.values()].sort()).toEqual(amounts);
      expect(
        await admin.query(
          `SELECT amount, status, "chargeId", bookings FROM invoice WHERE status <> 'OPEN' ORDER BY 1`,
        ),
      ).toEqual(amounts.map((amount) => ({ amount, status: 'PAID', chargeId: `ch_${amount}`, bookings: 1 })));
    }
    const resultsOf = (id: number) =>
      [100, 200].map((base) => ({ invoice: id, chargeId: `ch_${base + id}` }));

    beforeAll(async () => {
      folder = writeManual(orm);
      manual = await import(join(folder, 'manual.ts'));
    });
    afterAll(() => {
      process.env = environment;
      rmSync(folder, { recursive: true });
    });
    beforeEach(async () => {
      const database = opened.server(await start());
      const url = new URL(database.place);
      const role = (url.username = url.password = url.pathname.slice(1));
      admin = await database.connect();
      await createLockTables(admin);
      await createLockTables(admin, { only: 'journal' });
      await admin.query(`${TABLES}; ${POLICY} CREATE ROLE ${role} LOGIN PASSWORD '${role}';
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO ${role}`);
      opened.atEnd(() => admin.query(`DROP OWNED BY ${role}; DROP ROLE ${role}`));
      process.env['DATABASE_URL'] = url.href;
      charges = new Map();
      afterFirstRequest = () => undefined;
    });

    it('shows each tenant only its own rows and results', async () => {
      const { app, pay, payForBoth } = await replica();
      expect([await payForBoth(1), await payForBoth(1)]).toEqual([resultsOf(1), resultsOf(1)]);
      expect(await pay('south', 4)).toMatchObject({ status: 409 });
      expect(await pay('north', 4)).toEqual({ invoice: 4, chargeId: 'ch_104' });
      expect(await pay('south', 4)).toMatchObject({ status: 409 });
      await expectBookedOnce(101, 104, 201);

      const outsideTransaction =
        orm === 'Prisma' ? app.get(manual.PRISMA).invoice : app.get(DataSource).getRepository(manual.Invoice);
      expect(await outsideTransaction.count()).toBe(0);
    });

    if (orm === 'Prisma')
      it("lists a tenant's rows outside a lock only with requireLock: false", async () => {
        const { app } = await replica();
        const count = (tx: Manual): Promise<number> => tx.invoice.count();
        const forBoth = (work: () => unknown) =>
          Promise.all(TENANTS.map((tenant) => manual.tenants.run(tenant, work)));
        const db = app.get(manual.Database);
        await expect(forBoth(() => db.transaction(count))).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
        expect(await forBoth(() => app.get(manual.PRISMA).$transaction(count))).toEqual([0, 0]);
        expect(await forBoth(() => db.transaction(count, { requireLock: false }))).toEqual([4, 3]);
      });

    it('books once for each tenant after a crash, a stale owner and a timeout', async () => {
      const child = spawn(process.execPath, [RUNNER, join(folder, 'crash.ts')], { env: process.env });
      const [said, complained] = [textOf(child.stdout), textOf(child.stderr)];
      const [, signal] = await once(child, 'close');
      expect(signal ?? complained()).toBe('SIGKILL');
      charges = new Map(JSON.parse(said()));
      await admin.query(`DELETE FROM lock_lease; UPDATE idempotency_record_journal SET due_at_us = opened_at_us;
        UPDATE idempotency_record SET leased_until = now() WHERE state = 'running'`);

      const [one, other] = [await replica(), await replica()];
      for (const tenant of TENANTS) {
        afterFirstRequest = AsyncResource.bind(async () => {
          await admin.query('DELETE FROM lock_lease WHERE key = $1', [`shop:~${tenant}:invoice:1`]);
          await manual.tenants.run(tenant, () =>
            other.app.get(LockService).withLock('invoice:1', () => undefined),
          );
        });
        expect(await one.pay(tenant, 1)).toMatchObject({
          code: expect.stringMatching(/^(?:FENCED_OUT|LEASE_LOST)$/),
        });
      }
      afterFirstRequest = timeOut;
      expect(await one.payForBoth(2)).toMatchObject(TENANTS.map(() => ({ code: 'IDEMPOTENCY_UNFINISHED' })));

      const amounts = [101, 102, 103, 201, 202, 203];
      await eventually(async () => expect(await one.unfinished()).toEqual([]));
      await expectBookedOnce(...amounts);
      for (const id of [1, 2, CRASHED_INVOICE]) expect(await other.payForBoth(id)).toEqual(resultsOf(id));
      await expectBookedOnce(...amounts);
    });

    it('fails the boot without the option tenant', () =>
      expect(replica({})).rejects.toThrow('"invoice" has row-level security'));
  });
});

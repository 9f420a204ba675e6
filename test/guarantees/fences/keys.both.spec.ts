import { randomUUID } from 'node:crypto';
import type { Server } from 'node:http';
import type { AddressInfo } from 'node:net';

import { Controller, Param, Post, type INestApplication } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { Column, DataSource, Entity, PrimaryGeneratedColumn } from 'typeorm';

import {
  DistributedLockModule,
  Idempotent,
  Locked,
  lockKey,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';

import { describeWithServers, startPostgres, type TestServer } from '../../support/servers/index.js';
import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import { empty, Owners, seed, type Owner } from '../../support/owners.js';

const REQUESTS = 10;

@Entity()
@FencedBy('account:<id>')
class Account {
  @PrimaryGeneratedColumn('uuid')
  id!: string;

  @Column({ type: 'int', default: 0 })
  balance!: number;

  @LockTokenColumn()
  lockToken!: number;
}

@Controller('accounts')
class AccountsController {
  static inside = 0;
  static most = 0;

  constructor(private readonly dataSource: DataSource) {}

  @Post(':id/deposits')
  @Locked('account:<id>')
  async deposit(@Param('id') id: string): Promise<void> {
    AccountsController.most = Math.max(AccountsController.most, ++AccountsController.inside);
    const accounts = this.dataSource.getRepository(Account);
    const account = await accounts.findOneByOrFail({ id });
    account.balance += 1;
    await accounts.save(account);
    await accounts.update({ id }, { id, balance: () => 'balance + 1' });
    AccountsController.inside -= 1;
  }

  @Post(':id/payouts')
  @Idempotent('payout:<id>')
  async pay(@Param('id') id: string): Promise<void> {
    await this.dataSource.query('INSERT INTO payout VALUES ($1)', [id]);
  }
}

describeWithServers(['postgres'], 'A row whose id is a uuid of PostgreSQL', () => {
  let server: TestServer;
  let dataSource: DataSource;
  let app: INestApplication;

  beforeAll(async () => {
    server = await startPostgres();
    dataSource = new DataSource({
      type: 'postgres',
      url: server.url,
      entities: [Account],
      synchronize: true,
    });
    await dataSource.initialize();
    await dataSource.query('CREATE TABLE payout (id uuid)');
    await createLockTables(dataSource);
    const module = await Test.createTestingModule({
      imports: [
        DistributedLockModule.forRoot({
          store: memoryStore(),
          idempotency: { store: memoryIdempotencyStore() },
        }),
      ],
      controllers: [AccountsController],
      providers: [{ provide: DataSource, useValue: dataSource }],
    }).compile();
    app = module.createNestApplication();
    guardDataSource(dataSource, app.get(LockService));
    await app.listen(0, '127.0.0.1');
  });
  afterAll(async () => {
    await app.close();
    await dataSource.destroy();
    await server.stop();
  });

  const post = async (path: string): Promise<number> => {
    const { port } = (app.getHttpServer() as Server).address() as AddressInfo;
    return (await fetch(`http://127.0.0.1:${port}/accounts/${path}`, { method: 'POST' })).status;
  };

  it('has one owner at a time, whether requests write it in capitals or in small letters', async () => {
    const { id } = await dataSource.getRepository(Account).save({});
    const written = Array.from({ length: REQUESTS }, (_, i) => (i % 2 === 0 ? id : id.toUpperCase()));
    const statuses = await Promise.all(written.map((one) => post(`${one}/deposits`)));
    expect(statuses).toEqual(written.map(() => 201));
    expect(AccountsController.most).toBe(1);
    const { balance } = await dataSource.getRepository(Account).findOneByOrFail({ id });
    expect(balance).toBe(2 * REQUESTS);
    expect(await dataSource.query('SELECT key FROM lock_fence')).toEqual([{ key: `account:${id}` }]);
  });

  it('is paid out once, also when the request comes again with other letters', async () => {
    const id = randomUUID();
    expect(await post(`${id}/payouts`)).toBe(201);
    expect(await post(`${id.toUpperCase()}/payouts`)).toBe(201); // a replay
    expect(await dataSource.query('SELECT id FROM payout')).toEqual([{ id }]);
  });
});

describeOnEachDatabase('A row whose id is text', (start) => {
  const InvoiceKey = lockKey('invoice:<id>');
  const uuid = '0190b1c5-7d2e-7c3a-9f00-5a1b2c3d4e5f';
  let owners: Owners;
  let owner: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add();
  });
  afterAll(() => owners.stop());

  const statusOf = async (id: string): Promise<string | undefined> =>
    (await owner.repository(Invoice).findOneBy({ id }))?.status;

  /** As the row has it, and as another caller may write it. */
  it.each([
    [uuid.toUpperCase(), uuid],
    ['Zoe\u0308', 'Zo\u00eb'],
    ['\ufa19\u5c71', '\ufa19\u5c71'],
  ])('is written under its lock, however the database spells it: %j', async (stored, written) => {
    await seed(owner, stored, 'other');
    const invoices = owner.repository(Invoice);
    for (const id of [stored, written]) {
      await owner.locks.withLock(InvoiceKey({ id }), async ({ key }) => {
        expect(key).toBe(InvoiceKey({ id: stored }));
        await invoices.update({ id: stored }, { id: stored, status: `UPDATED by ${id.length}` });
        expect(await statusOf(stored)).toBe(`UPDATED by ${id.length}`);
        const invoice = await invoices.findOneByOrFail({ id: stored });
        await invoices.save(Object.assign(invoice, { status: 'SAVED' }));
        await expect(invoices.update({ id: 'other' }, { status: 'PAID' })).rejects.toMatchObject({
          code: 'FENCED_OUT',
        });
      });
      expect([await statusOf(stored), await statusOf('other')]).toEqual(['SAVED', 'READY']);
    }
    await empty(owner);
  });
});

// A transactional idempotent route writes, and then finds a lock busy. When the client retries, the write must commit
// exactly once.
import type { Server } from 'node:http';

import { BadGatewayException, Controller, Param, Post, type INestApplication } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  CurrentManager,
  DistributedLockModule,
  Idempotent,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import {
  createIdempotencyTable,
  guardDataSource,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';
import request from 'supertest';
import { EntityManager, type DataSource } from 'typeorm';

import { describeOnEachDialect } from '../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { Owners } from '../../support/owners.js';

@Controller()
class Labels {
  /** While this is true, the routes fail with an ordinary error. */
  isFailing = false;

  constructor(private readonly locks: LockService) {}

  @Post('first/:name')
  @Idempotent({ transactional: { claim: 'first' } })
  async first(@Param('name') name: string, @CurrentManager() manager?: EntityManager) {
    return this.#print(name, manager!);
  }

  @Post('inside/:name')
  @Idempotent({ transactional: { claim: 'inside' } })
  async inside(@Param('name') name: string, @CurrentManager() manager?: EntityManager) {
    return this.#print(name, manager!);
  }

  async #print(name: string, manager: EntityManager) {
    await manager.insert(Label, { name });
    if (this.isFailing) throw new BadGatewayException();
    return this.locks.withLock(`printer:${name}`, { waitMs: 0 }, () => ({ printed: name }));
  }
}

describeOnEachDialect('a busy lock inside a transactional route', (start) => {
  let owners: Owners;
  let dataSource: DataSource;
  let app: INestApplication<Server>;

  beforeAll(async () => {
    const entities = [Invoice, InvoiceLine, Label];
    owners = await Owners.on(await start(), entities);
    dataSource = await owners.database.connect({ entities });
    await createIdempotencyTable(dataSource);
    const locks = DistributedLockModule.forRoot({
      store: memoryStore(),
      idempotency: { store: typeormIdempotencyStore({ dataSource }), caller: 'anybody' },
    });
    const module = await Test.createTestingModule({ imports: [locks], controllers: [Labels] }).compile();
    app = module.createNestApplication({ logger: false });
    guardDataSource(dataSource, app.get(LockService));
    await app.listen(0, '127.0.0.1');
  });
  afterAll(async () => {
    await app.close();
    await owners.stop();
  });

  it.each([
    { claim: 'first', failures: 0 },
    { claim: 'inside', failures: 0 },
    { claim: 'first', failures: 6 },
    { claim: 'inside', failures: 6 },
  ])("invites a retry that commits once, with claim: '$claim', after $failures failures", async (row) => {
    const name = `${row.claim}-${row.failures}`;
    const post = () =>
      request(app.getHttpServer()).post(`/${row.claim}/${name}`).set('Idempotency-Key', name);
    const rows = () => dataSource.getRepository(Label).countBy({ name });
    app.get(Labels).isFailing = true;
    for (let sent = 0; sent < row.failures; sent += 1) expect((await post()).status).toBe(502);
    app.get(Labels).isFailing = false;
    const held = await app.get(LockService).acquire(`printer:${name}`);
    // Send more requests than `maxAttempts`, to show that a busy lock does not use up attempts.
    for (let sent = 0; sent < 7; sent += 1)
      expect(await post()).toMatchObject({
        status: 503,
        body: { code: 'LOCK_TIMEOUT' },
        headers: { 'retry-after': expect.any(String) },
      });
    expect(await rows()).toBe(0);
    await held.release();
    expect([(await post()).status, (await post()).status, await rows()]).toEqual([201, 201, 1]);
  });
});

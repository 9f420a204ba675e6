// A client's `expectedLockToken` is never ignored, and a bad one is the client's fault if nothing was written.
import { Body, Controller, type INestApplication, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule, IdempotencyService, Idempotent, LockService } from 'nestjs-distributed-lock';
import { createLockTables, withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';
import request from 'supertest';
import {
  Column,
  Entity,
  EntityManager,
  JoinColumn,
  ManyToOne,
  OneToOne,
  PrimaryColumn,
  type SaveOptions,
} from 'typeorm';

import { describeOnEachDialect, type TestDatabase } from '../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';

/** It has no fence of its own. */
@Entity()
class Folder {
  @PrimaryColumn({ type: 'varchar', length: 60 }) id!: string;
  @Column({ type: 'varchar', default: '' }) note!: string;
  @OneToOne(() => Invoice, { cascade: true }) @JoinColumn() invoice!: Invoice;
}

/** It cascades only to itself. */
@Entity()
class Topic {
  @PrimaryColumn({ type: 'varchar', length: 60 }) id!: string;
  @ManyToOne(() => Topic, { cascade: ['insert'] }) parent!: Topic | null;
}

interface Form {
  readonly token?: unknown;
}
const expecting = (expectedLockToken: unknown) => ({ data: { expectedLockToken } });

@Controller('invoices/:id')
class Forms {
  constructor(
    private readonly manager: EntityManager,
    private readonly locks: LockService,
  ) {}

  @Post('plain')
  async approve(@Param('id') id: string, @Body() { token }: Form) {
    await this.manager.save(Invoice, { id, status: 'APPROVED' }, expecting(token));
  }

  @Post('idempotent')
  @Idempotent('approval:<id>')
  approveOnce(@Param('id') id: string, @Body() form: Form) {
    return this.approve(id, form);
  }

  @Post('cascade')
  async file(@Param('id') id: string, @Body() { token }: Form) {
    await this.manager.save(Folder, { id, invoice: { id, status: 'APPROVED' } }, expecting(token));
  }

  @Post('after-locked-work')
  async approveLast(@Param('id') id: string, @Body() form: Form) {
    await this.locks.withLock('ledger', () => this.manager.save(Label, { name: id }));
    await this.approve(id, form);
  }

  @Post('around')
  async approveAround(@Param('id') id: string, @Body() { token }: Form) {
    await withExpectedLockToken({ [`invoice:${id}`]: token as number }, () =>
      this.manager.update(Invoice, { id }, { status: 'APPROVED' }),
    );
  }
}

describeOnEachDialect('expectedLockToken', (start) => {
  let database: TestDatabase;
  let app: INestApplication;
  let invoices = 0;

  async function boot(entities: (new () => object)[]) {
    @Module({
      imports: [
        TypeOrmModule.forRoot({ ...database.source().options, entities, synchronize: true }),
        DistributedLockModule.forRoot({ store: 'memory:', idempotency: { caller: 'anybody' } }),
      ],
      controllers: [Forms],
    })
    class Shop {}
    app = await (await NestFactory.create(Shop, { logger: false, abortOnError: false })).init();
  }

  /** An invoice that has had two owners. */
  async function invoice() {
    const [id, manager] = [String((invoices += 1)), app.get(EntityManager)];
    const hold = () =>
      app.get(LockService).withLock(`invoice:${id}`, async ({ token }) => {
        await manager.save(Invoice, { id });
        return token;
      });
    const [outdated, current] = [await hold(), await hold()];
    const submit = async (route: string, token: unknown) => {
      const response = await request(app.getHttpServer()).post(`/invoices/${id}/${route}`).send({ token });
      const { status } = await manager.findOneByOrFail(Invoice, { id });
      return [response.status, response.body.code, status];
    };
    return { id, manager, outdated, current, submit };
  }

  beforeAll(async () => {
    database = await start();
    await createLockTables(await database.connect());
  });
  afterAll(() => database.stop());

  describe('with a guard', () => {
    const APPROVED = [201, undefined, 'APPROVED'];
    beforeAll(() => boot([Invoice, InvoiceLine, Label, Folder, Topic]));
    afterAll(() => app.close());

    it.each(['plain', 'idempotent', 'cascade', 'around'])(
      'gets 400 on the route "%s" if it is missing or malformed, and a right one then passes',
      async (route) => {
        const { submit, current } = await invoice();
        for (const token of [undefined, null, '', 'abc', -1, 1.5, [current]])
          expect(await submit(route, token)).toEqual([400, 'FENCING_TOKEN_INVALID', 'READY']);
        expect(await submit(route, String(current))).toEqual(APPROVED);
      },
    );

    it.each(['plain', 'idempotent', 'cascade'])(
      'gets 409 on the route "%s" if it is outdated, and a right one then passes',
      async (route) => {
        const { submit, outdated, current } = await invoice();
        for (let tries = 0; tries < 2; tries += 1)
          expect(await submit(route, outdated)).toEqual([409, 'FENCED_OUT', 'READY']);
        expect(await app.get(IdempotencyService).unfinished()).toEqual([]);
        expect(await submit(route, current)).toEqual(APPROVED);
      },
    );

    it.each(['after-locked-work', 'around'])(
      'gets 503 on the route "%s" if it is outdated, because earlier writes may have committed',
      async (route) => {
        const { submit, outdated } = await invoice();
        expect(await submit(route, outdated)).toEqual([503, 'FENCED_OUT', 'READY']);
      },
    );

    it('is not reported as not started by a save() without a transaction', async () => {
      const { manager, outdated, id } = await invoice();
      const options = { ...expecting(outdated), transaction: false };
      await expect(manager.save(Invoice, { id, status: 'APPROVED' }, options)).rejects.toMatchObject({
        code: 'FENCED_OUT',
        outcome: 'unknown',
      });
    });

    it('is not blamed if it is the token of the own lock, and that lock has a newer owner', async () => {
      const { manager, id } = await invoice();
      const stale = await app.get(LockService).acquire(`invoice:${id}`);
      await manager.query(`UPDATE lock_fence SET token = token + 1 WHERE token = ${stale.token}`);
      await stale.run(async () => {
        const saving = manager.save(Invoice, { id, status: 'APPROVED' }, expecting(stale.token));
        await expect(saving).rejects.toMatchObject({ code: 'FENCED_OUT', outcome: 'unknown' });
      });
      await stale.release();
    });

    it.each(['save', 'remove'] as const)('is rejected by %s() of a plain entity', async (method) => {
      const { manager, current, id } = await invoice();
      await manager.insert(Label, { name: id });
      const before = await manager.count(Label);
      const label = manager.create(Label, { name: method === 'save' ? 'new' : id });
      await expect(manager[method as 'save'](label, expecting(current))).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining('has no @FencedBy'),
      });
      expect(await manager.count(Label)).toBe(before);
    });

    it('is rejected by save() of a plain entity that cascades to itself', async () => {
      const manager = app.get(EntityManager);
      await expect(manager.save(Topic, { id: 'tax' }, expecting(3))).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
      });
      expect(await manager.count(Topic)).toBe(0);
    });

    it('is rejected outside data, even under the lock', async () => {
      const { manager, outdated, id } = await invoice();
      const misplaced = { expectedLockToken: outdated } as SaveOptions;
      const saving = app
        .get(LockService)
        .withLock(`invoice:${id}`, () => manager.save(Invoice, { id, status: 'APPROVED' }, misplaced));
      await expect(saving).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining('{ data: { expectedLockToken } }'),
      });
      expect(await manager.findOneBy(Invoice, { id })).toMatchObject({ status: 'READY' });
    });
  });

  describe('without a guard', () => {
    beforeAll(() => boot([Label]));
    afterAll(() => app.close());

    it('is rejected, and other data is not', async () => {
      const manager = app.get(EntityManager);
      await expect(manager.save(Label, { name: 'unchecked' }, expecting(3))).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining('has no guard'),
      });
      await manager.save(Label, { name: 'other' }, { data: { userId: 3 } });
      expect(await manager.findBy(Label, [{ name: 'unchecked' }, { name: 'other' }])).toEqual([
        { name: 'other' },
      ]);
    });
  });
});

/* The poller of the pending-payments module: its check at boot, its rate, and rows that must not stop it. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

import { Injectable, Scope } from '@nestjs/common';
import { DistributedLockModule, lockKey, memoryStore, ScheduledJobs } from 'nestjs-distributed-lock';
import { FencedBy } from 'nestjs-distributed-lock/typeorm';
import { ChildEntity, Column, DataSource, Entity, TableInheritance } from 'typeorm';

import { PaymentFlow } from '../../../../apps/demo-billing/src/pending-payments/payment-flow.js';
import { PendingPayment } from '../../../../apps/demo-billing/src/pending-payments/pending-payment.js';
import {
  PendingPayments,
  PendingPaymentsModule,
} from '../../../../apps/demo-billing/src/pending-payments/pending-payments.module.js';
import { REPOSITORY } from '../../../architecture/repository-files.js';
import { describeOnEachDialect } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import { eventually } from '../../../support/eventually.js';
import { poll, wallClock } from './recipe-files.js';
import { afterTest, boot } from './shop.js';
import { DAY, MINUTE, page, start } from './withdrawals.js';

it('is small enough to read before copying', () => {
  const folder = join(REPOSITORY, 'apps/demo-billing/src/pending-payments');
  const source = readdirSync(folder).map((name) => readFileSync(join(folder, name), 'utf8'));
  expect(source.join('').trimEnd().split('\n').length).toBeLessThanOrEqual(940);
});

describe('two providers', () => {
  @Entity()
  @TableInheritance({ column: { type: 'varchar', name: 'type' } })
  @FencedBy('invoice:<subjectId>')
  class Payment extends PendingPayment {
    @Column('varchar', { nullable: true }) provider?: string;
  }
  @ChildEntity()
  class Card extends Payment {}
  @ChildEntity()
  class Debit extends Payment {}
  @Entity()
  @FencedBy('invoice:<subjectId>')
  class Transfer extends PendingPayment {}

  /**
   * Creates a payment flow with its own provider. The provider charges and then times out, and it knows only the
   * payments of this flow.
   */
  function flowOn(entity: new () => Payment, name: string, scope = Scope.DEFAULT) {
    const charged = new Set<string>();
    @Injectable({ scope })
    class Flow extends PaymentFlow<Payment> {
      entity = entity;
      lockOf = (id: string) => lockKey('invoice:<id>')({ id });
      async reserve() {}
      async confirm() {}
      async release() {}
      async send({ id, provider }: Payment): Promise<never> {
        charged.add(`${provider} ${id}`);
        throw new Error('timeout');
      }
      async find({ id, provider }: Payment) {
        return charged.has(`${provider} ${id}`) ? ({ status: 'SUCCEEDED' } as const) : null;
      }
    }
    return Object.defineProperty(Flow, 'name', { value: name });
  }
  const bootWith = (providers: ReturnType<typeof flowOn>[]) =>
    boot({
      entities: [Payment, Card, Debit, Transfer],
      seed: async () => undefined,
      imports: [PendingPaymentsModule],
      providers,
    });

  it.each([
    ['one entity', Transfer, Transfer],
    ['an entity and its subtype', Payment, Card],
    ['a subtype and its entity', Card, Payment],
    ['one subtype', Card, Card],
  ])('with a flow each on %s fail the boot', async (_, first, second) => {
    await expect(bootWith([flowOn(first, 'Cards'), flowOn(second, 'Debits')])).rejects.toThrow(
      /(Cards and Debits|Debits and Cards) share the table.*by a column.*its own entity/,
    );
  });

  it.each([
    ['one flow and a column', [Payment]],
    ['a table each', [Payment, Transfer]],
    ['a subtype each', [Card, Debit]],
  ])('with %s have all payments confirmed', async (_, entities) => {
    const { skip, restore } = wallClock();
    afterTest(restore);
    const classes = entities.map((entity) => flowOn(entity, entity.name));
    const { app } = await bootWith(classes);
    const flows = classes.map((each) => app.get(each));
    const started = [];
    for (const [index, provider] of ['cards', 'debits'].entries()) {
      const flow = flows[index % flows.length]!;
      const data = flow.entity === Transfer ? {} : { provider };
      started.push({ flow, row: await flow.start({ subjectId: provider, requestId: 'form', ...data }) });
    }
    skip(20 * MINUTE);
    await poll(...flows);
    const rows = await Promise.all(started.map(({ flow, row }) => flow.read(row.id)));
    expect(rows).toMatchObject([{ status: 'SUCCEEDED' }, { status: 'SUCCEEDED' }]);
  });

  it('in services of one namespace are each polled once per second, even in tables of one name', async () => {
    const { skip, restore } = wallClock();
    afterTest(restore);
    const store = memoryStore();
    const service = async (entity: new () => Payment, sharedDb?: DataSource) => {
      const Flow = flowOn(entity, 'Payments');
      const { app, db } = await boot({
        entities: [Payment, Card, Debit, Transfer],
        seed: async () => undefined,
        lockModule: () => DistributedLockModule.forRoot({ store, namespace: 'shop' }),
        ...(sharedDb && { guard: { module: class GuardedAlready {} } }),
        imports: [PendingPaymentsModule],
        providers: [Flow],
        override: (builder) => (sharedDb ? builder.overrideProvider(DataSource).useValue(sharedDb) : builder),
      });
      jest.spyOn(app.get(Flow), 'mayHaveDueRows').mockResolvedValue(true);
      return { db, poller: app.get(PendingPayments), polls: jest.spyOn(app.get(Flow), 'takeDue') };
    };
    const first = await service(Card);
    const replica = await service(Card, first.db);
    const others = [await service(Debit, first.db), await service(Transfer, first.db), await service(Card)];
    const all = [first, replica, ...others];
    for (let second = 0; second < 3; second++, skip(1_000)) for (const { poller } of all) await poller.tick();
    expect(all.map(({ polls }) => polls.mock.calls.length)).toEqual([3, 0, 3, 3, 3]);
  });

  it('fail the boot if a flow has request scope, because the poller could not use it', async () => {
    await expect(bootWith([flowOn(Transfer, 'Cards', Scope.REQUEST)])).rejects.toThrow(
      'Provide Cards as a class, without request scope',
    );
  });
});

describeOnEachDialect('an idle flow', (_, kind) => {
  async function idleShop() {
    const shop = await start(kind);
    const jobs = shop.app.get(ScheduledJobs);
    const name = `pending payments ${shop.flow.queueName}`;
    const tickAfter = (ms: number) => (shop.skip(ms), shop.app.get(page.PendingPayments).tick());
    return { ...shop, jobs, name, tickAfter };
  }

  it('takes no tick, is listed without a missed one, and polls a payment as soon as it is due', async () => {
    const { jobs, name, tickAfter, withdraw, bank, flow } = await idleShop();
    const takeDue = jest.spyOn(flow, 'takeDue');
    for (let i = 0; i < 3; i++) await tickAfter(1_000);
    expect(takeDue).not.toHaveBeenCalled();
    expect(await jobs.list()).toMatchObject([{ name, lastTick: { state: 'unknown' } }]);
    const { id } = await withdraw();
    bank.find.mockResolvedValue({ status: 'SUCCEEDED' });
    await tickAfter(flow.pollMs);
    await eventually(async () => expect((await flow.read(id)).status).toBe('SUCCEEDED'));
    await tickAfter(15_000);
    expect(await jobs.list()).toMatchObject([{ name, unsuccessfulTicks: [] }]);
    expect(await jobs.history(name)).toMatchObject({ unresolvedTicks: [] });
  });

  it('can be paused, and then polls no payment until it is resumed', async () => {
    const { jobs, name, tickAfter, withdraw, flow } = await idleShop();
    const settle = jest.spyOn(flow, 'settle').mockResolvedValue(null);
    await jobs.pause(name);
    await withdraw();
    await tickAfter(MINUTE);
    expect(settle).not.toHaveBeenCalled();
    await jobs.resume(name);
    await tickAfter(MINUTE);
    expect(settle).toHaveBeenCalledTimes(1);
  });

  it('does not count the requests of earlier seconds against its next look-ups', async () => {
    const { tickAfter, withdraw, flow } = await idleShop();
    const settle = jest.spyOn(flow, 'settle').mockResolvedValue(null);
    flow.pollMs = MINUTE;
    for (let i = 0; i < 4; i++) await withdraw(`r${i}`, 1);
    await tickAfter(0);
    await tickAfter(2 * MINUTE);
    expect(settle).toHaveBeenCalledTimes(4);
  });

  it('takes its ticks while the search for due rows hangs or fails', async () => {
    const { tickAfter, skip, flow, db } = await idleShop();
    const takeDue = jest.spyOn(flow, 'takeDue').mockResolvedValue([]);
    const outage = deferred();
    const runner = db.createQueryRunner();
    const query = jest.spyOn(runner, 'query').mockImplementation(async () => {
      await outage.promise;
      throw new Error('connection lost');
    });
    jest.spyOn(db, 'createQueryRunner').mockReturnValueOnce(runner);
    const hanging = tickAfter(0);
    await tickAfter(1_000);
    expect([takeDue.mock.calls.length, query.mock.calls.length]).toEqual([1, 1]);
    skip(1_000);
    outage.resolve();
    await hanging;
    query.mockRestore();
    expect(takeDue).toHaveBeenCalledTimes(2);
  });
});

describe('a tick', () => {
  async function withDueRows(count: number) {
    const shop = await start();
    const ids: string[] = [];
    for (let i = 0; i < count; i++) {
      ids.push((await shop.withdraw(`r${i}`, 1)).id);
      shop.skip(1);
    }
    await shop.flow.takeDue(10); // nothing is due yet, and it counts the requests above
    shop.skip(MINUTE);
    return { ...shop, ids };
  }

  it('has five look-ups, four for pending rows, and the next tick goes on while those hang', async () => {
    const { bank, flow, tick, ids } = await withDueRows(7);
    const outage = deferred();
    afterTest(() => outage.resolve());
    bank.find.mockImplementation(async (id) => {
      if (id === ids.at(-1)) return { status: 'SUCCEEDED' };
      await outage.promise;
      throw new Error('timeout');
    });
    const takeDue = jest.spyOn(flow, 'takeDue');
    await tick();
    await eventually(() => expect(bank.find.mock.calls.flat()).toEqual(ids.slice(0, 4)));
    await tick();
    await eventually(async () => expect((await flow.read(ids.at(-1))).status).toBe('SUCCEEDED'));
    expect([takeDue.mock.calls, bank.find.mock.calls.length]).toEqual([[[5], [5]], 7]);
  });

  it('yields to the requests of customers, but never stops', async () => {
    const { flow, withdraw } = await withDueRows(25);
    const taken = [];
    for (const requests of [4, 12, 0]) {
      for (let i = 0; i < requests; i++) await withdraw(`${requests}-${i}`, 1);
      taken.push((await flow.takeDue(10)).length);
    }
    expect(taken).toEqual([5, 1, 9]);
  });

  it.each([
    [1, 1],
    [2.5, 1],
    [20, 19],
  ])('at %d look-ups per second takes %d pending rows', async (rate, count) => {
    const { flow } = await withDueRows(20);
    expect(await flow.takeDue(rate)).toHaveLength(count);
  });

  it('takes pending rows before finished ones that have waited longer, but one of those too', async () => {
    const { flow, transfers, ids, skip, withdraw } = await withDueRows(10);
    for (const id of ids) await flow.settle((transfers.set(id, 'SUCCEEDED'), id));
    skip(5 * MINUTE);
    const pending = [];
    for (let i = 0; i < 10; i++) pending.push((await withdraw(`new-${i}`, 1)).id);
    await flow.takeDue(0);
    skip(MINUTE);
    const taken: string[] = await flow.takeDue(10);
    expect(taken.map((id) => ids.includes(id))).toEqual([...Array(9).fill(false), true]);
  });

  it('logs a look-up that fails, and repeats it only after a wait', async () => {
    const { bank, tick, skip, lines, flow } = await withDueRows(1);
    bank.find.mockRejectedValue(new Error('unavailable'));
    await tick();
    await eventually(() => expect(lines).toEqual([expect.stringContaining('unavailable')]));
    expect(await flow.takeDue(5)).toEqual([]);
    skip(MINUTE);
    expect(await flow.takeDue(5)).toHaveLength(1);
  });

  it('doubles the wait after each failed look-up of a row whose watch is over, and still lists returned money', async () => {
    const { bank, flow, transfers, ids, after, skip, problems } = await withDueRows(1);
    transfers.set(ids[0]!, 'SUCCEEDED');
    await flow.settle(ids[0]);
    bank.find.mockClear().mockRejectedValue(new Error('unavailable'));
    skip(29 * DAY);
    for (let i = 0; i < 4; i++) await after(MINUTE / 2);
    expect(bank.find).toHaveBeenCalledTimes(4);

    bank.find.mockClear();
    skip(DAY - 2.5 * MINUTE);
    for (let i = 0; i < 64; i++) await after(MINUTE / 2);
    expect(bank.find).toHaveBeenCalledTimes(7); // after 0, 1, 3, 7, 15, 31 and 63 half minutes

    bank.find.mockResolvedValue({ status: 'FAILED' });
    await after(DAY);
    expect([await problems(), (await flow.read(ids[0])).checkAtMs]).toEqual([['conflict'], null]);
  });
});

describeOnEachDialect('a replica that freezes in its booking', (_, kind) => {
  (kind === 'sqlite' ? it.skip : it)('delays only its own row', async () => {
    const { flow, withdraw, transfers, skip, db } = await start(kind);
    const [frozen, other] = [await withdraw('a', 1, 'w'), await withdraw('a', 1, 'x')];
    for (const { id } of [frozen, other]) transfers.set(id, 'SUCCEEDED');
    skip(MINUTE);
    const [reached, thaw] = [deferred(), deferred()];
    flow.confirm = async (_: unknown, { id }: { id: string }) =>
      id === frozen.id && (reached.resolve(), thaw.promise);
    const booking = flow.settle(frozen.id);
    await reached.promise;
    const taken = await flow.takeDue(10);
    thaw.resolve();
    await booking;
    expect(taken).toEqual([other.id]);
    expect(await db.manager.countBy(page.Withdrawal, { status: 'SUCCEEDED' })).toBe(1);
  });

  (kind === 'postgres' ? it : it.skip)(
    'does not keep the connection of a booking that waits for its wallet',
    async () => {
      const { flow, withdraw, transfers, db, cents } = await start(kind);
      const { id } = await withdraw();
      transfers.set(id, 'FAILED');
      const frozen = db.createQueryRunner();
      await frozen.startTransaction();
      await frozen.query(`SELECT 1 FROM wallet WHERE id = 'w' FOR UPDATE`);
      const error = await flow.settle(id).catch(String);
      await frozen.rollbackTransaction();
      await frozen.release();
      await flow.settle(id);
      expect([error, await cents()]).toEqual([expect.stringContaining('lock timeout'), 1_000]);
    },
  );
});

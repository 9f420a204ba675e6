/* Hooks of a payment flow that write their own row, take a second lock, or fail. */
import { Injectable } from '@nestjs/common';
import { lockKey } from 'nestjs-distributed-lock';
import { FencedBy } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, type EntityManager, Not, UpdateDateColumn, VersionColumn } from 'typeorm';

import {
  PaymentFlow,
  type ProviderReport,
} from '../../../../apps/demo-billing/src/pending-payments/payment-flow.js';
import { PendingPayment } from '../../../../apps/demo-billing/src/pending-payments/pending-payment.js';
import { describeOnDatabases, describeOnEachDialect } from '../../../support/databases.js';
import { seededRandom } from '../../../support/seed.js';
import { boot, QUIET } from './shop.js';
import { DAY, MINUTE, page, start } from './withdrawals.js';

class Split {
  @Column('int', { default: 0 }) seller!: number;
  @Column('int', { default: 0 }) tax!: number;
}

@Entity()
@FencedBy('order:<subjectId>')
class Sale extends PendingPayment {
  @Column('int', { default: 0 }) fee?: number;
  @Column('simple-json') tags!: string[];
  @Column(() => Split) split!: Split;
  @Column('decimal', { precision: 8, scale: 2, default: 0 }) rate?: number | string;
  @VersionColumn() version?: number;
  @UpdateDateColumn() updatedAt?: Date;
}

type Hook = (manager: EntityManager, row: Sale) => Promise<unknown>;

@Injectable()
class Sales extends PaymentFlow<Sale> {
  entity = Sale;
  report: ProviderReport = { status: 'PENDING' };
  hook: Hook = async () => undefined;
  lockOf = (id: string) => lockKey('order:<id>')({ id });
  reserve: Hook = async (manager, row) =>
    row.status === 'PENDING' ? row.tags.push('new') : this.hook(manager, row);
  confirm: Hook = (manager, row) => this.hook(manager, row);
  release = this.confirm;
  override reverse = this.confirm;
  send = async () => ({ status: 'PENDING', detail: 'https://pay.example' }) as const;
  find = async () => this.report;
}

const load = (manager: EntityManager, id: string) => manager.findOneByOrFail(Sale, { id });
const bug = () => Promise.reject(new Error('a bug'));

/** For each column, the ways in which a hook can give it its `n`th value. */
const WRITES: ((manager: EntityManager, row: Sale, n: number) => unknown)[][] = [
  [
    (_, row, fee) => (row.fee = fee),
    (manager, { id }, fee) => manager.update(Sale, { id }, { fee }),
    async (manager, { id }, fee) => manager.save(Object.assign(await load(manager, id), { fee })),
    async (manager, { id }, fee) =>
      manager.increment(Sale, { id }, 'fee', fee - (await load(manager, id)).fee!),
  ],
  [
    (_, row, n) => (row.tags[1] = `${n}`),
    (manager, { id }, n) => manager.update(Sale, { id }, { tags: ['new', `${n}`] }),
  ],
  [
    (_, row, n) => (row.split.seller = n),
    (manager, { id }, seller) => manager.update(Sale, { id }, { split: { seller } }),
  ],
  [
    (_, row, n) => (row.split.tax = n),
    (manager, { id }, tax) => manager.update(Sale, { id }, { split: { tax } }),
  ],
  [
    (_, row, n) => (row.detail = `${n}`),
    (manager, { id }, n) => manager.update(Sale, { id }, { detail: `${n}` }),
  ],
];

describeOnEachDialect('a hook', (_, kind) => {
  it('keeps what it writes to its own row, in generated programs', async () => {
    const { app, report } = await boot({
      kind,
      entities: [Sale],
      seed: async () => undefined,
      providers: [Sales],
    });
    const flow = app.get(Sales);
    const random = seededRandom('hooks');
    for (let program = 0; program < 20; program++) {
      let n = 0;
      flow.hook = async (manager, row) => {
        n += 1;
        for (const ways of WRITES) await ways[Math.floor(random() * ways.length)]!(manager, row, n);
      };
      const { id } = await flow.start({
        subjectId: `${program}`,
        requestId: 'r',
        tags: [],
        split: { seller: 0, tax: 0 },
      });
      // The second result runs reverse(), or reserve() and confirm().
      for (const status of program % 2
        ? (['SUCCEEDED', 'FAILED'] as const)
        : (['FAILED', 'SUCCEEDED'] as const)) {
        flow.report = { status };
        const rows = [await flow.resolve(id, status), await flow.read(id)];
        const expected = {
          status,
          fee: n,
          tags: ['new', `${n}`],
          split: { seller: n, tax: n },
          detail: `${n}`,
        };
        expect(rows).toMatchObject([expected, expected]);
      }
      expect(n).toBe(program % 2 ? 2 : 3);
    }
    expect((await report()).logged.filter((line) => !line.includes('conflict'))).toEqual([]);
  });

  it('can take a second lock', async () => {
    const { flow, locks, db, withdraw, transfers, report } = await start(kind);
    const takeFee = (manager: EntityManager) =>
      locks.withLock('wallet:x', { transaction: manager }, async () => {
        const wallet = await manager.findOneByOrFail<{ id: string; cents: number }>(page.Wallet, { id: 'x' });
        await manager.save(page.Wallet, { ...wallet, cents: wallet.cents + 1 });
      });
    const { reserve } = flow;
    flow.reserve = (manager: EntityManager, row: unknown) =>
      reserve(manager, row).then(() => takeFee(manager));
    flow.confirm = takeFee;
    const { id } = await withdraw();
    transfers.set(id, 'SUCCEEDED');
    await flow.settle(id);
    expect([await db.manager.countBy(page.Wallet, { cents: 1_002 }), await report()]).toEqual([1, QUIET]);
  });

  it.each([
    ['confirm', 'SUCCEEDED', 700],
    ['release', 'FAILED', 1_000],
  ])('%s() that fails lists its row at once, until a retry books it', async (hook, status, left) => {
    const { flow, withdraw, bank, after, problems, cents, lines } = await start(kind);
    const { id } = await withdraw();
    const works = flow[hook];
    flow[hook] = (...args: unknown[]) => works(...args).then(bug);
    bank.find.mockResolvedValue({ status, providerId: 'p', detail: 'not a URL' } as never);
    await expect(flow.settle(id)).rejects.toThrow('a bug');
    expect(await flow.problems()).toMatchObject([
      { problem: 'booking-failed', status: 'PENDING', providerStatus: status, providerId: 'p', detail: null },
    ]);
    await after(DAY);
    expect([await problems(), await cents(), lines]).toEqual([
      ['booking-failed'],
      700,
      [expect.stringContaining('booking-failed')],
    ]);
    flow[hook] = works;
    await after(MINUTE);
    expect([await problems(), await cents(), (await flow.read(id)).status]).toEqual([[], left, status]);
  });
});

describeOnEachDialect('a write of a hook to its own row', (_, kind) => {
  async function sales() {
    const { app } = await boot({ kind, entities: [Sale], seed: async () => undefined, providers: [Sales] });
    const flow = app.get(Sales);
    let requests = 0;
    const sell = () =>
      flow.start({ subjectId: 'o', requestId: `${requests++}`, tags: [], split: { seller: 0, tax: 0 } });
    return { flow, sell };
  }

  it('fails before anything is sent, if reserve() updates a row that is not inserted yet', async () => {
    const { flow, sell } = await sales();
    const send = jest.spyOn(flow, 'send');
    const hooks: Hook[] = [
      (manager, { id }) => manager.update(Sale, id, { fee: 7 }),
      (manager, { id }) => manager.update('Sale', [id], { fee: 7 }),
      (manager, { id }) => manager.getRepository(Sale).update({ id }, { split: { tax: 7 } }),
      (manager, { subjectId, requestId }) => manager.update(Sale, { subjectId, requestId }, { fee: 7 }),
      (manager, { id }) => manager.increment(Sale, { id }, 'fee', 7),
      (manager, { id }) => manager.decrement(Sale, { id }, 'fee', 7),
    ];
    for (flow.reserve of hooks) await expect(sell()).rejects.toThrow('Assign to the row instead');
    expect(send).not.toHaveBeenCalled();
  });

  it('lets reserve() count and update earlier payments, and repeat an assignment', async () => {
    const { flow, sell } = await sales();
    flow.reserve = async (manager, row) => {
      row.fee = 10 + (await manager.count(Sale));
      await manager.update(Sale, row.id, { fee: row.fee });
      await manager.update(Sale, { subjectId: 'o', id: Not(row.id) }, { tags: [row.id] });
    };
    const [first, second] = [await sell(), await sell()];
    expect([await flow.read(first.id), second]).toMatchObject([
      { fee: 10, tags: [second.id] },
      { fee: 11, tags: [] },
    ]);
  });

  it('lists the row if an assignment and the manager disagree, and books it if they agree', async () => {
    const { flow, sell } = await sales();
    flow.report = { status: 'SUCCEEDED' };
    for (const [assign, ...writes] of WRITES) {
      for (const write of writes) {
        const { id } = await sell();
        const writing =
          (n: number): Hook =>
          async (manager, row) => {
            assign!(manager, row, 1);
            await write(manager, row, n);
          };
        flow.hook = writing(2);
        await expect(flow.settle(id)).rejects.toThrow('Use only one of the two');
        expect(await flow.problems()).toMatchObject([{ id, problem: 'booking-failed', fee: 0 }]);
        flow.hook = writing(1);
        expect(await flow.settle(id)).toMatchObject({ status: 'SUCCEEDED', problem: null });
      }
    }
  });

  it('may save the row, although the database converts a value and counts versions', async () => {
    const { flow, sell } = await sales();
    const { id } = await sell();
    flow.hook = async (manager, row) => {
      row.rate = '1.5';
      await manager.save(row);
      await manager.increment(Sale, { id }, 'fee', 4);
      row.split.tax = 2;
    };
    await flow.resolve(id, 'SUCCEEDED');
    const { rate, fee, split } = (await flow.read(id))!;
    expect([Number(rate), fee, split.tax]).toEqual([1.5, 4, 2]);
  });

  it('reaches confirm() from reserve(), when late money is booked', async () => {
    const { flow, sell } = await sales();
    const { id } = await sell();
    await flow.resolve(id, 'FAILED');
    flow.reserve = async (_, row) => (row.fee = 3);
    flow.confirm = (manager) => manager.increment(Sale, { id, status: 'FAILED' }, 'fee', 4);
    await flow.resolve(id, 'SUCCEEDED');
    expect(await flow.read(id)).toMatchObject({ status: 'SUCCEEDED', fee: 7 });
  });
});

describeOnDatabases(['postgres'], 'a flow', (_start, _dialect, kind) => {
  it('runs its hooks at its isolation level', async () => {
    const { flow, withdraw } = await start(kind);
    const levels: unknown[] = [];
    flow.isolation = 'SERIALIZABLE';
    flow.reserve = async (manager: EntityManager) =>
      levels.push(await manager.query('SHOW transaction_isolation'));
    await withdraw();
    expect(levels).toEqual([[{ transaction_isolation: 'serializable' }]]);
  });
});

describe('a booking that fails', () => {
  async function unbooked(status: string) {
    const shop = await start();
    const hook = jest.fn<Promise<unknown>, [EntityManager]>(bug);
    Object.assign(shop.flow, { confirm: hook, release: hook });
    shop.bank.send.mockResolvedValueOnce({ status });
    await expect(shop.withdraw()).rejects.toThrow('a bug');
    return { ...shop, hook, id: shop.bank.send.mock.calls[0]![0] };
  }

  it('is not released as lost while the look-up lags, and the retry of the request books it', async () => {
    const { skip, hook, withdraw, problems } = await unbooked('SUCCEEDED');
    skip(DAY);
    hook.mockResolvedValue(undefined);
    expect([(await withdraw()).status, await problems()]).toEqual(['SUCCEEDED', []]);
  });

  it.each([
    ['SUCCEEDED', 'SUCCEEDED'],
    ['FAILED', 'FAILED'],
    ['NOT_RECEIVED', 'FAILED'],
  ])('after %s can be marked as %s by hand, and no hook runs then or later', async (reported, status) => {
    const { flow, id, hook, after, problems } = await unbooked(reported);
    hook.mockReset();
    expect(await flow.resolve(id, `${status}_BY_HAND`)).toMatchObject({ status, detail: 'settled by hand' });
    await after(DAY);
    expect([await problems(), hook.mock.calls.length]).toEqual([[], 0]);
  });

  it('cannot be dismissed, or marked against the report of a provider that is now unavailable', async () => {
    const { flow, id, bank, problems } = await unbooked('SUCCEEDED');
    bank.find.mockRejectedValue(new Error('unavailable'));
    await expect(flow.resolve(id, 'DISMISSED')).rejects.toThrow('needs a result');
    await expect(flow.resolve(id, 'FAILED_BY_HAND')).rejects.toThrow('has reported SUCCEEDED');
    expect(await problems()).toEqual(['booking-failed']);
  });

  it('cannot be marked by hand once a retry has booked it', async () => {
    const { flow, id, hook, after } = await unbooked('SUCCEEDED');
    hook.mockResolvedValue(undefined);
    await after(MINUTE);
    await expect(flow.resolve(id, 'SUCCEEDED_BY_HAND')).rejects.toThrow('Do not book it twice');
  });

  it('in resolve() stays listed, although the provider still reports PENDING', async () => {
    const { flow, withdraw, after, problems } = await start();
    flow.confirm = bug;
    await expect(flow.resolve((await withdraw()).id, 'SUCCEEDED')).rejects.toThrow('a bug');
    await after(MINUTE);
    expect(await problems()).toEqual(['booking-failed']);
  });

  it('because its hook writes the status names the fix', async () => {
    const { flow, id, hook } = await unbooked('SUCCEEDED');
    hook.mockImplementation((manager) => manager.update(page.Withdrawal, { id }, { status: 'SHIPPED' }));
    await expect(flow.settle(id)).rejects.toThrow('Keep your own state in another column');
  });
});

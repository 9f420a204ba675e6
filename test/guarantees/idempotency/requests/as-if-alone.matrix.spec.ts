import { randomUUID } from 'node:crypto';

import { Injectable } from '@nestjs/common';
import { InjectDataSource } from '@nestjs/typeorm';
import {
  CurrentLease,
  CurrentManager,
  Idempotent,
  Lease,
  LockContext,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { fencedTransaction } from 'nestjs-distributed-lock/typeorm';
import { DataSource, EntityManager } from 'typeorm';

import { describeWithServers } from '../../../support/servers/index.js';
import { Invoice, Label } from '../../../support/invoices.js';
import { newInvoices, paid, startApplication, type Application } from './application.js';
import { gate, openCrossing, starters } from './starters.js';

type Work = () => Promise<unknown>;

/** Each method writes something for the invoice `id` before its work, and something after it. */
@Injectable()
class Shop {
  constructor(
    readonly locks: LockService,
    private readonly lock: LockContext,
    @InjectDataSource() private readonly source: DataSource,
  ) {}

  @Locked('invoice:<id>')
  async lockAndSave(id: string, work: Work, @CurrentLease() lease?: Lease): Promise<void> {
    await this.#pay(this.source.manager, id);
    const before = this.lock.token;
    await work();
    expect([before, this.lock.token]).toEqual([lease?.token, lease?.token]);
    await this.#pay(this.source.manager, id);
  }

  @Locked('invoice:<id>')
  async lockAndBegin(id: string, work: Work): Promise<void> {
    await this.source.transaction((manager) => this.#payTwice(manager, id, work));
  }

  @Locked('invoice:<id>')
  async lockAndFence(id: string, work: Work): Promise<void> {
    await fencedTransaction((manager) => this.#payTwice(manager, id, work));
  }

  async begin(id: string, work: Work): Promise<void> {
    await this.source.transaction((manager) => this.#noteTwice(manager, id, work));
  }

  @Idempotent('once:<id>', { fingerprint: false })
  async once(id: string, work: Work): Promise<void> {
    await this.#noteTwice(this.source.manager, id, work);
  }

  @Idempotent('together:<id>', { fingerprint: false, transactional: true })
  async together(id: string, work: Work, @CurrentManager() manager?: EntityManager): Promise<void> {
    await this.#noteTwice(manager!, id, work);
  }

  @Idempotent('all:<id>', { fingerprint: false, transactional: true })
  @Locked('invoice:<id>')
  async lockTogether(id: string, work: Work, @CurrentManager() manager?: EntityManager): Promise<void> {
    await this.#payTwice(manager!, id, work);
  }

  /** Writes a row that no lock protects. */
  async note(id: string, manager = this.source.manager): Promise<void> {
    await manager.insert(Label, { name: `${randomUUID()} ${id}` });
  }

  async #noteTwice(manager: EntityManager, id: string, work: Work): Promise<void> {
    await this.note(id, manager);
    await work();
    await this.note(id, manager);
  }

  async #payTwice(manager: EntityManager, id: string, work: Work): Promise<void> {
    await this.#pay(manager, id);
    await work();
    await this.#pay(manager, id);
  }

  async #pay(manager: EntityManager, id: string): Promise<void> {
    const invoice = await manager.findOneByOrFail(Invoice, { id });
    invoice.paid += 1;
    await manager.save(invoice);
  }
}

const IDEMPOTENT = ['once', 'together', 'lockTogether'] as const;
const PARTS = ['lockAndSave', 'lockAndBegin', 'lockAndFence', 'begin', ...IDEMPOTENT] as const;

async function fail(): Promise<never> {
  throw new Error('the gateway said no');
}

/** In whose call chain the other request begins, and how many of its own two writes are there in the end. */
const HOSTS: Record<string, [writes: number, run: (shop: Shop, id: string, work: Work) => Promise<void>]> = {
  'holds a lock, and releases it': [2, (shop, id, work) => shop.lockAndSave(id, work)],
  'holds a lock, and loses it': [
    0,
    (shop, id, work) =>
      shop.locks.withLock(`invoice:${id}`, async (lease) => {
        await work();
        lease.lose('expired');
      }),
  ],
  'has a transaction open, and commits it': [2, (shop, id, work) => shop.begin(id, work)],
  'has a transaction open, and rolls it back': [
    0,
    (shop, id, work) => shop.begin(id, () => work().then(fail)),
  ],
  'has a transaction open under a lock, and commits it': [2, (shop, id, work) => shop.lockAndBegin(id, work)],
  'has a transaction open under a lock, and rolls it back': [
    0,
    (shop, id, work) => shop.lockAndFence(id, () => work().then(fail)),
  ],
  'is inside an idempotent call, which ends': [2, (shop, id, work) => shop.once(id, work)],
  'is inside an idempotent call, which fails': [
    1,
    (shop, id, work) => shop.once(id, () => work().then(fail)),
  ],
  'is inside a transactional call, which ends': [2, (shop, id, work) => shop.together(id, work)],
  'is inside a transactional call, which fails': [
    0,
    (shop, id, work) => shop.lockTogether(id, () => work().then(fail)),
  ],
};

/** Of host, starter and part of the work, each meets each of the others. */
const MEETINGS = Object.entries(HOSTS).flatMap(([host, [writes, run]], h) =>
  starters.map((starter, s) => ({ host, writes, run, starter, part: PARTS[(h + s) % PARTS.length]! })),
);

describeWithServers(['redis', 'postgres'], 'A request that begins in the call chain of another one', () => {
  let application: Application;
  let shop: Shop;

  beforeAll(async () => {
    application = await startApplication({ providers: [Shop], records: 'postgres' });
    shop = application.get(Shop);
  });
  afterAll(() => application.stop());

  /** How many writes there are for each invoice: a payment, or a label that names it. */
  async function writesFor(ids: readonly string[]): Promise<number[]> {
    const labels = await application.database.getRepository(Label).find();
    const amounts = await paid(application, ids);
    return ids.map((id, i) => amounts[i]! + labels.filter(({ name }) => name.endsWith(` ${id}`)).length);
  }

  it.each(MEETINGS)(
    'which $host: $part() is right, as if it were alone (begun by $starter.name)',
    async ({ writes, run, part, starter }) => {
      const [own = '', first = '', second = ''] = await newInvoices(application, 3);
      const { host, guest } = openCrossing(starter);
      const [inTheMiddle, hostEnded] = [gate(), gate()];
      const workInTheMiddle = (): Promise<void> => {
        inTheMiddle.open();
        return hostEnded.passed;
      };
      const result = guest(async () => {
        await shop[part](first, workInTheMiddle);
        await shop[part](second, async () => {});
        if (IDEMPOTENT.some((one) => one === part)) await shop[part](second, fail); // gets the stored result
        return 'all done';
      }).catch((error: unknown) => error);
      void result.then(inTheMiddle.open);
      await run(shop, own, () => host().then(() => inTheMiddle.passed)).catch(() => undefined); // some fail on purpose
      hostEnded.open();

      expect(await result).toBe('all done');
      expect(await writesFor([own, first, second])).toEqual([writes, 2, 2]);
    },
  );

  it.each(starters)(
    'which goes on after it has given its lock back: takes the same lock, reads and saves ($name)',
    async (starter) => {
      const [id = ''] = await newInvoices(application, 1);
      const { host, guest } = openCrossing(starter);
      const saved = gate();
      const other = application.locks.withLock(`invoice:${id}`, async (lease) => {
        await host();
        await lease.release();
        await saved.passed;
      });
      const result = guest(() => shop.lockAndSave(id, async () => {})).finally(saved.open);

      await expect(result).resolves.toBeUndefined();
      await other;
      expect(await writesFor([id])).toEqual([2]);
    },
  );

  it.each(starters)(
    'which is inside a transactional call: an ordinary write is rejected, and says keepContext ($name)',
    async (starter) => {
      const [own = '', id = ''] = await newInvoices(application, 2);
      const { host, guest } = openCrossing(starter);
      const written = gate();
      const call = shop.together(own, () => Promise.all([host(), written.passed]));
      const write = guest(() => shop.note(id)).finally(written.open);

      await expect(write).rejects.toMatchObject({
        code: 'OUTSIDE_TRANSACTION',
        message: expect.stringContaining('keepContext(queue)'),
      });
      await call;
      expect(await writesFor([own, id])).toEqual([2, 0]);
    },
  );
});

import {
  ClassSerializerInterceptor,
  Controller,
  Inject,
  Injectable,
  Param,
  Post,
  UseInterceptors,
  type INestApplication,
} from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { Decimal } from 'decimal.js';
import { DistributedLockModule, Idempotent, memoryStore } from 'nestjs-distributed-lock';
import { DataSource } from 'typeorm';

import { createPaymentTableSql, prismaClientAt } from '../../orm/prisma-client.js';
import { databases, type TestDatabase } from '../../support/databases.js';
import { describeWithServers } from '../../support/servers/index.js';
import { describeOnEachStore, type RecordPlace } from '../../support/stores.js';
import { Customer, ENTITIES, loadPurchase, Purchase, savePurchase } from './entities.js';

interface Prisma {
  payment: { create(args: object): Promise<object> };
  $extends(extension: object): Prisma;
  $disconnect(): Promise<void>;
}

let prisma: Prisma;
let lastId = 0;

const createPayment = (client: Prisma, id: number) =>
  client.payment.create({
    data: {
      id,
      amount: '123456789012345678901234567890.0000000001',
      details: { $: 'ref', v: 0 },
      paidAt: new Date(1_700_000_000_123),
      serial: 2n ** 62n,
      account: { create: { id, balance: 5 } },
    },
    include: { account: { include: { payments: true } } },
  });

const savedAndLoaded = (source: DataSource, id: number) =>
  savePurchase(source, id).then(() => loadPurchase(source, id));

const RESULTS: Record<string, (source: DataSource, id: number) => Promise<unknown>> = {
  saved: savePurchase,
  loaded: savedAndLoaded,
  lines: async (source, id) => (await savePurchase(source, id)).lines,
  lazy: async (source, id) => {
    const purchase = await savedAndLoaded(source, id);
    await purchase.tags;
    return { purchase };
  },
  customer: async (source, id) => (await savedAndLoaded(source, id)).customer,
  trimmed: async () => {
    const customer = new Customer();
    Reflect.deleteProperty(customer, 'password');
    return customer;
  },
  decimals: async () => ['-0', 'NaN', '-Infinity', '1e-400', '0.1'].map((text) => new Decimal(text)),
  prisma: (_, id) => createPayment(prisma, id),
  computed: async (_, id) => {
    const double = { needs: { amount: true }, compute: ({ amount }: { amount: Decimal }) => amount.times(2) };
    return { ...(await createPayment(prisma.$extends({ result: { payment: { double } } }), id)) };
  },
};

@Injectable()
class Shop {
  runs = 0;

  constructor(@Inject(DataSource) readonly source: DataSource) {}

  @Idempotent('result:<id>')
  async run(kind: string, id: number) {
    this.runs += 1;
    return RESULTS[kind]!(this.source, id);
  }
}

@Controller()
class Routes {
  constructor(@Inject(Shop) private readonly shop: Shop) {}

  /** A thin controller, whose retry gets the replay of the service. */
  @Post('thin/:id')
  @UseInterceptors(ClassSerializerInterceptor)
  thin(@Param('id') id: string) {
    return this.shop.run('customer', Number(id));
  }

  @Post('entity/:id')
  @UseInterceptors(ClassSerializerInterceptor)
  @Idempotent()
  async entity(@Param('id') id: string) {
    this.shop.runs += 1;
    return RESULTS['customer']!(this.shop.source, Number(id));
  }

  @Post('prisma/:id')
  @Idempotent()
  async row(@Param('id') id: string) {
    this.shop.runs += 1;
    const { amount, paidAt } = (await createPayment(prisma, Number(id))) as Record<string, unknown>;
    return { amount, paidAt };
  }
}

/** Each object with its class and its properties. Objects are numbered, so that cycles and shared parts are compared too. */
function structureOf(root: unknown) {
  const objects = [root];
  const partOf = (part: unknown) => {
    if (typeof part !== 'object' || part === null) return part;
    if (!objects.includes(part)) objects.push(part);
    return { object: objects.indexOf(part) };
  };
  const structure = [];
  for (const object of objects as object[])
    structure.push(
      object instanceof Date
        ? object.getTime()
        : [object.constructor, Object.entries(object).map(([key, part]) => [key, partOf(part)])],
    );
  return structure;
}

describeWithServers(['postgres'], 'a replay without registered classes', () => {
  let database: TestDatabase;
  const sources: DataSource[] = [];

  beforeAll(async () => {
    database = await databases.postgres.start();
    for (const synchronize of [true, false])
      sources.push(await database.connect({ entities: ENTITIES, synchronize }));
    await sources[0]!.query('CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL)');
    await sources[0]!.query(createPaymentTableSql('postgres'));
    prisma = await prismaClientAt(database.place, 'postgres');
  });
  afterAll(async () => {
    await Promise.all([prisma.$disconnect(), ...sources.map((source) => source.destroy())]);
    await database.stop();
  });

  describeOnEachStore('on another replica', (start) => {
    let place: RecordPlace;
    const apps: INestApplication[] = [];
    const shop = (replica: number) => apps[replica]!.get(Shop);

    beforeAll(async () => {
      place = await start();
      for (const source of sources) {
        const module = await Test.createTestingModule({
          imports: [
            DistributedLockModule.forRoot({
              store: memoryStore(),
              idempotency: { store: place.connect(), caller: 'anybody' },
            }),
          ],
          providers: [Shop, { provide: DataSource, useValue: source }],
          controllers: [Routes],
        }).compile();
        apps.push(module.createNestApplication({ logger: false, forceCloseConnections: true }));
        await apps.at(-1)!.listen(0, '127.0.0.1');
      }
    });
    afterEach(() => expect(shop(1).runs).toBe(0));
    afterAll(async () => {
      for (const app of apps) await app.close();
      await place.stop();
    });

    it.each(Object.keys(RESULTS))('has the classes and values of the first result: %s', async (kind) => {
      const id = (lastId += 1);
      const first = await shop(0).run(kind, id);
      const replay = await shop(1).run(kind, id);
      expect(replay).not.toBe(first);
      expect(structureOf(replay)).toEqual(structureOf(first));
    });

    it('has working methods and lazy relations, and can be saved', async () => {
      const id = (lastId += 1);
      await shop(0).run('loaded', id);
      const replay = (await shop(1).run('loaded', id)) as Purchase;
      expect(replay.isLarge()).toBe(true);
      expect(await replay.tags).toEqual([{ name: `tag ${id}` }]);
      replay.total = replay.total.minus(replay.total).plus(1);
      await shop(1).source.manager.save(replay);
      expect(String((await loadPurchase(shop(0).source, id)).total)).toBe('1');
    });

    it.each([
      ['thin', '"city":"Köln"'],
      ['entity', '"city":"Köln"'],
      ['prisma', '"amount":"1.234567890123456789012345678900000000001e+29"'],
    ])('has the same response over HTTP, without hidden fields: %s', async (route, part) => {
      const id = (lastId += 1);
      const responses = [];
      for (const app of apps) {
        const response = await fetch(`${await app.getUrl()}/${route}/${id}`, {
          method: 'POST',
          headers: { 'Idempotency-Key': `key-${id}` },
        });
        responses.push({ status: response.status, body: await response.text() });
      }
      expect(responses[0]).toEqual({ status: 201, body: expect.stringContaining(part) });
      expect(responses[0]?.body).not.toContain('s3cret');
      expect(responses[1]).toEqual(responses[0]);
    });
  });
});

import { Test } from '@nestjs/testing';
import { ChildEntity, Column, DataSource, Entity, PrimaryColumn, TableInheritance } from 'typeorm';

import { Idempotent } from '../nest/index.js';
import { LockTesting } from './lock-testing.js';

class Address {
  @Column('text') city = 'Oslo';
}

@Entity()
@TableInheritance({ column: { type: 'text', name: 'kind' } })
class Invoice {
  @PrimaryColumn('text') id = '42';
  @Column(() => Address) address = new Address();
}

@ChildEntity()
class Reminder extends Invoice {}

@Entity()
class Account {
  @PrimaryColumn('text') id = '7';
  readonly #secret = 'hidden';

  get secret(): string {
    return this.#secret;
  }
}

/** TypeORM accepts this constructor with `entitySkipConstructor`. */
@Entity()
class Payout {
  @PrimaryColumn('text') id: string;

  constructor({ id }: { id: string }) {
    this.id = id;
  }
}

class Receipt {
  id = '1';
}

class Draft extends Invoice {}

class Billing {
  @Idempotent('result', { fingerprint: false })
  async run(create: () => object): Promise<object> {
    return create();
  }
}

/** Resolves with the result of a retry, or with the code of its error. */
async function retryOf(result: object, billing = new Billing()): Promise<unknown> {
  await LockTesting.reset();
  await billing.run(() => result);
  return billing.run(() => ({ hasRunAgain: true })).catch(({ code }: { code: string }) => code);
}

const OMITTED = 'IDEMPOTENCY_RESULT_OMITTED';

beforeEach(() => void jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined));
afterEach(() => jest.restoreAllMocks());

describe('a unit test without a DataSource', () => {
  beforeEach(() => void LockTesting.install());
  afterEach(() => LockTesting.uninstall());

  it.each([
    ['an entity with an embedded class', new Invoice()],
    ['a child entity', new Reminder()],
    ['an entity whose constructor needs arguments', new Payout({ id: '3' })],
  ])('replays %s', async (_, entity) => {
    expect(await retryOf(entity)).toStrictEqual(entity);
  });

  it.each([
    ['a class that is no entity', new Receipt()],
    ['an undecorated subclass of an entity', new Draft()],
    ['an entity with private fields', new Account()],
  ])('omits %s, as production does', async (_, result) => {
    expect(await retryOf(result)).toBe(OMITTED);
  });

  it('keeps apart two entities with one name, which were declared after the first replay', async () => {
    await retryOf(new Invoice());
    const declare = () => {
      @Entity()
      class Order {}
      return Order;
    };
    for (const Order of [declare(), declare()]) expect(await retryOf(new Order())).toBeInstanceOf(Order);
  });
});

describe('an application with LockTesting.module()', () => {
  async function retriesWith(providers: { provide: unknown; useValue: unknown }[], results: object[]) {
    const app = await Test.createTestingModule({
      imports: [LockTesting.module()],
      providers: [Billing, ...(providers as never[])],
    })
      .setLogger({ log: jest.fn(), warn: jest.fn(), error: jest.fn() })
      .compile();
    await app.init();
    const retries: unknown[] = [];
    for (const result of results) retries.push(await retryOf(result, app.get(Billing)));
    await app.close();
    return retries;
  }

  it('replays an entity if its DataSource is a mock', async () => {
    const mock = { provide: DataSource, useValue: { transaction: jest.fn() } };
    expect(await retriesWith([mock], [new Invoice()])).toStrictEqual([new Invoice()]);
  });

  it('replays only the entities of a real DataSource, as production does', async () => {
    const dataSource = new DataSource({ type: 'better-sqlite3', database: ':memory:', entities: [Invoice] });
    const provider = { provide: DataSource, useValue: await dataSource.initialize() };
    const retries = await retriesWith([provider], [new Invoice(), new Payout({ id: '3' })]);
    await dataSource.destroy();
    expect(retries).toStrictEqual([new Invoice(), OMITTED]);
  });
});

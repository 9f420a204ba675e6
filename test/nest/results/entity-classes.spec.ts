import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import { Test, type TestingModule } from '@nestjs/testing';
import { Decimal } from 'decimal.js';
import {
  DistributedLockModule,
  fingerprintOf,
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource } from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn, type DataSourceOptions } from 'typeorm';

import { databases } from '../../support/databases.js';
import { ENTITIES, Purchase, Wallet } from './entities.js';

const cleanups: (() => Promise<unknown>)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

async function connect(entities: DataSourceOptions['entities']) {
  const database = await databases.sqlite.start();
  const source = await database.connect({ entities, synchronize: true });
  cleanups.push(() => source.destroy().then(() => database.stop()));
  return source;
}

/** @param sources by the token that @nestjs/typeorm gives a named DataSource */
async function boot(sources: Record<string, DataSource>, store = memoryIdempotencyStore()) {
  const module = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: memoryStore(), idempotency: { store } })],
    providers: Object.entries(sources).map(([provide, useValue]) => ({ provide, useValue })),
  }).compile();
  cleanups.push(() => module.close());
  return module.init();
}

const runOnce = <T>(app: TestingModule, key: string, value?: T) =>
  app.get(IdempotencyService).runOnce(key, {}, () => value as T);

function userEntity(name: string) {
  @Entity('user')
  class User {
    @PrimaryColumn('int') id = 1;
  }
  return Object.defineProperty(User, 'name', { value: name });
}

const OMITTED = { code: 'IDEMPOTENCY_RESULT_OMITTED' };

describe('the class of a replayed entity', () => {
  it('may have been renamed', async () => {
    const [Before, After, store] = [userEntity('User'), userEntity('t'), memoryIdempotencyStore()];
    await runOnce(await boot({ main: await connect([Before]) }, store), 'k', new Before());
    expect(await runOnce(await boot({ main: await connect([After]) }, store), 'k')).toBeInstanceOf(After);
  });

  it.each(['Admin', 'User'])('is not mistaken for a class %s with the same table name', async (name) => {
    const [One, Other] = [userEntity('User'), userEntity(name)];
    const app = await boot({ one: await connect([One]), other: await connect([Other]) });
    for (const [key, type] of Object.entries({ One, Other })) {
      await runOnce(app, key, new type());
      expect(await runOnce(app, key)).toBeInstanceOf(type);
    }
  });

  it('is not guessed when a second class has got its table name', async () => {
    const [One, Other, store] = [userEntity('User'), userEntity('Admin'), memoryIdempotencyStore()];
    const one = await connect([One]);
    await runOnce(await boot({ one }, store), 'k', new One());
    const later = await boot({ other: await connect([Other]), one }, store);
    await expect(runOnce(later, 'k')).rejects.toMatchObject(OMITTED);
  });

  it('needs registration if it has private fields', async () => {
    @Entity('card')
    class Card {
      @PrimaryColumn('int') id = 1;
      @Column('int') limit = 0;
      readonly #pin = 1234;
      hasPin(pin: number) {
        return this.#pin === pin;
      }
    }
    const app = await boot({ main: await connect([Card]) });
    await runOnce(app, 'k', new Card());
    await expect(runOnce(app, 'k')).rejects.toMatchObject(OMITTED);
  });

  it('needs registration if its lazy relations could load from another database', async () => {
    const app = await boot({ one: await connect(ENTITIES), other: await connect(ENTITIES) });
    await runOnce(app, 'k', new Purchase());
    await expect(runOnce(app, 'k')).rejects.toMatchObject(OMITTED);
  });

  it('does not change fingerprints', async () => {
    const User = userEntity('User');
    await runOnce(await boot({ main: await connect([User]) }), 'k', [new User(), new Decimal(1)]);
    expect(fingerprintOf([new User(), new Decimal('1.5')])).toBe(fingerprintOf([{ id: 1 }, '1.5']));
  });
});

describe('a replayed entity of a guarded DataSource', () => {
  async function replayAfterDeposit(options = {}) {
    const source = await connect([Wallet]);
    await createLockTables(source);
    const locks = new LockService({ stores: { default: memoryStore() } });
    const idempotency = new IdempotencyService({ store: memoryIdempotencyStore(), locks });
    cleanups.push(
      () => locks.close(0),
      () => idempotency.close(),
    );
    guardDataSource(source, locks, { readBeforeLock: 'refuse' });
    const wallets = source.getRepository(Wallet);
    const locked = <T>(work: () => Promise<T>) => locks.withLock('wallet:1', work);
    const open = () =>
      idempotency.runOnce('open', options, () =>
        locked(() => wallets.save(wallets.create({ id: 1, balance: 0, owner: 'a' }))),
      );
    const first = await open();
    await locked(() => wallets.increment({ id: 1 }, 'balance', 50));
    const replay = await open();
    expect(replay).toStrictEqual(first);
    return { wallets, locked, open, replay };
  }

  it.each([
    ['found by its table', {}],
    ['registered', { classes: { Wallet: { type: Wallet } } }],
  ])('counts as read before the lock: %s', async (_, options) => {
    const { wallets, locked, replay } = await replayAfterDeposit(options);
    replay.owner = 'b';
    await expect(locked(() => wallets.save(replay))).rejects.toThrow('read before its lock was taken');
    expect(await wallets.findOneBy({ id: 1 })).toMatchObject({ balance: 50, owner: 'a' });
  });

  it('cannot be saved as a copy in its request, and does not hinder other writes', async () => {
    const { wallets, locked, open } = await replayAfterDeposit();
    await inRequest(async () => {
      const replay = await open();
      await expect(locked(() => wallets.update(1, { ...replay }))).rejects.toThrow(
        'read before its lock was taken',
      );
      await locked(() => wallets.update(replay.id, { owner: 'b' }));
    });
    expect(await wallets.findOneBy({ id: 1 })).toMatchObject({ balance: 50, owner: 'b' });
  });
});

async function inRequest(work: () => Promise<void>) {
  let done: Promise<void> | undefined;
  const server = createServer((_, response) => {
    done = work();
    done.then(
      () => response.end(),
      () => response.end(),
    );
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  server.close().closeAllConnections();
  await done;
}

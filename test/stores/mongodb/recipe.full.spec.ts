import { getModelToken } from '@nestjs/mongoose';
import { Test } from '@nestjs/testing';
import type { ClientSession, Model } from 'mongoose';
import { DistributedLockModule, IdempotencyService, Idempotent, LockService } from 'nestjs-distributed-lock';
import type { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { exportsOf } from '../../guarantees/payments/recipe-files.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startMongoReplicaSet } from '../../support/servers/index.js';

describeWithServers(['mongodb'], 'the Mongoose recipe', () => {
  const opened = new Opened();

  it('books each deposit once on two replicas, also after a crash and a rollback', async () => {
    process.env['MONGODB_URL'] = opened.server(await startMongoReplicaSet()).url;
    // On a busy machine, twenty deposits can take longer than the default waitMs.
    const forRoot = DistributedLockModule.forRoot.bind(DistributedLockModule);
    const configured = jest
      .spyOn(DistributedLockModule, 'forRoot')
      .mockImplementationOnce((options) => forRoot({ ...options, defaults: { waitMs: 120_000 } }));
    const { AppModule, Accounts, Database } = await exportsOf('docs/fencing/mongoose.md');
    expect(configured).toHaveBeenCalledTimes(1);
    class Fees {
      @Idempotent('fee:<id>', { fingerprint: (id: string) => id })
      async charge(id: string, session: ClientSession): Promise<void> {
        await model.updateOne({ _id: id }, { $inc: { balance: -1 } }, { session });
      }
    }
    const boot = async () => {
      const app = await Test.createTestingModule({ imports: [AppModule], providers: [Fees] }).compile();
      opened.atEnd(() => app.close());
      return app.init();
    };
    const [one, other] = [await boot(), await boot()];
    const model: Model<{ balance: number }> = one.get(getModelToken('Account'));
    const id = String((await model.create({ balance: 0 }))._id);
    const balance = async () => (await model.findById(id))?.balance;

    await Promise.all(
      Array.from({ length: 20 }, (_, i) => (i % 2 ? one : other).get(Accounts).deposit(id, `d${i}`, 1)),
    );
    expect(await balance()).toBe(20);

    // As after a crash between the commit and the record.
    expect(await one.get(IdempotencyService).forget('deposit:d0')).toBe('forgotten');
    await other.get(Accounts).deposit(id, 'd0', 1);
    expect(await balance()).toBe(20);

    const db: FencedMongoDatabase<ClientSession> = one.get(Database);
    const charge = (then: () => unknown) =>
      one
        .get(LockService)
        .withLock(`account:${id}`, () =>
          db.transaction((session) => one.get(Fees).charge(id, session).then(then)),
        );
    await expect(charge(() => Promise.reject(new Error('declined')))).rejects.toThrow('declined');
    await charge(String);
    await charge(String);
    expect(await balance()).toBe(19);
  });
});

describe('a unit test of the Mongoose recipe', () => {
  LockTesting.setup({ strict: '0.8' });

  it('needs no server if it replaces Database', async () => {
    process.env['MONGODB_URL'] ??= 'mongodb://unused.invalid/bank'; // AppModule is loaded, and never started
    const { Accounts, Database } = await exportsOf('docs/fencing/mongoose.md');
    const [tx, session] = [{}, jest.fn(() => true)];
    const app = await Test.createTestingModule({
      providers: [
        Accounts,
        {
          provide: Database,
          useValue: { transaction: async (work: (given: object) => unknown) => work(tx) },
        },
        { provide: getModelToken('Account'), useValue: {} },
        { provide: getModelToken('Deposit'), useValue: { exists: () => ({ session }) } },
      ],
    }).compile();
    await app.get(Accounts).deposit('7', 'd1', 1);
    await app.get(Accounts).deposit('7', 'd1', 1);
    expect(session.mock.calls).toEqual([[tx]]);
  });
});

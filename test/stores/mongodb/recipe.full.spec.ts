import { getModelToken } from '@nestjs/mongoose';
import { Test } from '@nestjs/testing';
import type { ClientSession, Model } from 'mongoose';
import { DistributedLockModule, Idempotent, LockService } from 'nestjs-distributed-lock';
import type { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { exportsOf } from '../../guarantees/idempotency/payments/recipe-files.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startMongoReplicaSet } from '../../support/servers/index.js';

describeWithServers(['mongodb'], 'the Mongoose recipe', () => {
  const opened = new Opened();

  it('charges and credits each top-up once on two replicas, also after failures', async () => {
    process.env['LOCK_NAMESPACE'] = 'bank-dev';
    process.env['MONGODB_URL'] = opened.server(await startMongoReplicaSet()).url;
    // On a busy machine, twenty calls can take longer than the default waitMs.
    const forRoot = DistributedLockModule.forRoot.bind(DistributedLockModule);
    const configured = jest
      .spyOn(DistributedLockModule, 'forRoot')
      .mockImplementationOnce((options) => forRoot({ ...options, defaults: { waitMs: 120_000 } }));
    const { AppModule, Accounts, CardDeclined, Database, Gateway } =
      await exportsOf('docs/fencing/mongoose.md');
    expect(configured).toHaveBeenCalledTimes(1);
    class Fees {
      @Idempotent('fee:<id>', { fingerprint: (id: string) => id, onCrash: 'rerun' })
      async charge(id: string, session: ClientSession): Promise<void> {
        await model.updateOne({ _id: id }, { $inc: { balance: -1 } }, { session });
      }
    }
    const charged = jest.spyOn(Gateway.prototype, 'charge');
    const receipt = jest.spyOn(Gateway.prototype, 'sendReceipt');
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
      Array.from({ length: 20 }, (_, i) =>
        (i % 2 ? one : other).get(Accounts).topUp(id, `r${i}`, 'tok_visa', 1),
      ),
    );
    expect(await balance()).toBe(20);

    const topUp = (app: typeof one) => app.get(Accounts).topUp(id, 'retried', 'tok_visa', 100);
    receipt.mockRejectedValueOnce(new Error('timed out'));
    await expect(topUp(one)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
    expect(await topUp(other)).toMatchObject({ balance: 120 });
    expect([await balance(), charged.mock.calls.length]).toEqual([120, 21]);
    await expect(one.get(Accounts).topUp(id, 'declined', 'tok_declined', 5)).rejects.toThrow(CardDeclined);
    await one.get(Accounts).spend(id, 100);
    await expect(one.get(Accounts).spend(id, 100)).rejects.toThrow('Conflict');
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

    const forgetful = () => model.updateOne({ _id: id }, { balance: 0 });
    await expect(
      one.get(LockService).withLock(`account:${id}`, () => db.transaction(forgetful)),
    ).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    expect(await balance()).toBe(19);
  });
});

describe('a unit test of the Mongoose recipe', () => {
  LockTesting.setup();

  it('needs no server if it replaces Database', async () => {
    process.env['MONGODB_URL'] ??= 'mongodb://unused.invalid/bank'; // AppModule is loaded, and never started
    const { Accounts, Database, Gateway } = await exportsOf('docs/fencing/mongoose.md');
    const [tx, account] = [{}, { balance: 5, save: jest.fn() }];
    const session = jest.fn(() => ({ orFail: () => account }));
    const app = await Test.createTestingModule({
      providers: [
        Accounts,
        {
          provide: Database,
          useValue: { transaction: async (work: (given: object) => unknown) => work(tx) },
        },
        Gateway,
        { provide: getModelToken('Account'), useValue: { findById: () => ({ session }) } },
      ],
    }).compile();
    await app.get(Accounts).spend('7', 1);
    expect([session.mock.calls, account.balance]).toEqual([[[tx]], 4]);
  });
});

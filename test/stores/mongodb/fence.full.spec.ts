import { AsyncResource } from 'node:async_hooks';
import { join } from 'node:path';

import { Test } from '@nestjs/testing';
import * as fc from 'fast-check';
import type { ClientSession, Document } from 'mongodb';
import mongoose from 'mongoose';
import {
  AcceptFencingToken,
  DistributedLockModule,
  type IdempotencyService,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';

import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { runCommand } from '../../support/processes/command-line.js';
import { SEED } from '../../support/seed.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
  startStopping,
} from '../../support/servers/index.js';
import { type Bank, commandsOf, LAYERS, openBank } from './bank.js';
import type { Order } from './frozen-process.js';

const failureOf = (call: Promise<unknown>) =>
  call.then(
    () => 'no failure',
    (error: unknown) => error,
  );

describeWithServers(['mongodb'], 'a fenced transaction on MongoDB', () => {
  const opened = new Opened();
  let set: MongoReplicaSet;
  let other: Bank;
  let [id, key, serial] = ['', '', 0];

  const newAccount = () => other.create(String((serial += 1)));
  const expire = () => other.expire(id);

  async function failCommits(mode: unknown, data: Document): Promise<void> {
    opened.atEnd(() => set.admin({ configureFailPoint: 'failCommand', mode: 'off' }));
    await set.admin({
      configureFailPoint: 'failCommand',
      mode,
      data: { failCommands: ['commitTransaction'], ...data },
    });
  }

  beforeAll(async () => {
    set = await startMongoReplicaSet({ login: true });
    // So no test can pass because the server has ended a transaction by itself.
    await set.admin({ setParameter: 1, transactionLifetimeLimitSeconds: 3_600 });
    other = await openBank(set.url);
  });
  afterAll(async () => {
    await other.close();
    await set.stop();
  });
  beforeEach(async () => void (key = `account:${(id = await newAccount())}`));

  it('commits nothing of a frozen process, although its successor has only read', async () => {
    const calls: Order['calls'][number][] = [];
    for (const layer of LAYERS)
      for (const point of ['before', 'inside', 'end'] as const)
        for (const hasStoppedClock of [false, true])
          calls.push({ id: await newAccount(), layer, point, hasStoppedClock });
    const frozen = startStopping<string[]>(join(__dirname, 'frozen-process.ts'), {
      url: set.url,
      ttlMs: 6_000,
      calls,
    });
    opened.atEnd(() => Promise.resolve(frozen.kill()));
    await frozen.stopped();
    await Promise.all(
      calls.map((call) => other.transact(call.id, (session) => other.load(call.id, session))),
    );
    expect(await frozen.finish()).toEqual(
      calls.map((call) => (call.hasStoppedClock ? 'FENCED_OUT' : 'LEASE_LOST')),
    );
    expect(await Promise.all(calls.map((call) => other.balanceOf(call.id)))).toEqual(calls.map(() => 0));
  });

  describe.each(LAYERS)('with %s', (layer) => {
    let bank: Bank;
    let idempotency: IdempotencyService;

    beforeAll(async () => {
      bank = await openBank(set.url, layer);
      idempotency = bank.calls;
    });
    afterAll(() => bank.close());

    it('books twenty concurrent deposits of two replicas', async () => {
      await Promise.all(Array.from({ length: 20 }, (_, i) => (i % 2 ? bank : other).deposit(id, 1)));
      expect(await other.balanceOf(id)).toBe(20);
    });

    it('lets parallel transactions under one lock take turns, and runs each once', async () => {
      const work = jest.fn((session: ClientSession) => bank.add(id, 1, session));
      await bank.locks.withLock(key, () => Promise.all([1, 2, 3, 4].map(() => bank.db.transaction(work))));
      expect([await other.balanceOf(id), work.mock.calls.length]).toEqual([4, 4]);
    });

    it('rejects the write of a branch that outlives the rollback', async () => {
      const ended = deferred();
      let late!: Promise<unknown>;
      const call = bank.transact(id, async (session) => {
        const account = await bank.load(id, session);
        late = ended.promise.then(() => account.add(1));
        throw new Error('declined');
      });
      await expect(call).rejects.toThrow('declined');
      ended.resolve();
      await expect(late).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
      expect(await other.balanceOf(id)).toBe(0);
    });

    it.each([
      ['commits', (session: ClientSession) => session.commitTransaction()],
      ['aborts', (session: ClientSession) => session.abortTransaction()],
      [
        'fails in withTransaction()',
        (session: ClientSession) => session.withTransaction(() => Promise.reject(new Error('no'))),
      ],
      ['fails in a nested transaction', () => bank.db.transaction(() => Promise.reject(new Error('no')))],
      [
        'breaks an index',
        (session: ClientSession) => bank.accounts.insertOne({ _id: id, balance: 0 }, { session }),
      ],
      [
        'writes under a later lock',
        (session: ClientSession) => bank.locks.withLock('account:later', () => bank.add(id, 1, session)),
      ],
    ])('fails and writes nothing if the work %s, and swallows the error', async (_, mistake) => {
      const call = bank.transact(id, async (session) => {
        await bank.add(id, 1, session);
        await failureOf(Promise.resolve().then<unknown>(() => mistake(session)));
      });
      await expect(call).rejects.toThrow(/^no$|Return to commit|swallowed|Lock all keys first/);
      expect(await other.balanceOf(id)).toBe(0);
    });

    it('reports a write conflict, and runs the idempotent call that it rolled back again', async () => {
      const fees = await newAccount();
      const checkout = (disturb?: () => Promise<unknown>) =>
        bank.transact(id, async (session) => {
          await idempotency.runOnce(`order:${id}`, { onCrash: 'rerun' }, () => bank.add(id, 1, session));
          await disturb?.();
          await bank.add(fees, 1, session);
        });
      const disturb = jest.fn(() => other.accounts.updateOne({ _id: fees }, { $inc: { balance: 1 } }));
      await expect(checkout(disturb)).rejects.toMatchObject({ codeName: 'WriteConflict' });
      expect([await other.balanceOf(id), disturb.mock.calls.length]).toEqual([0, 1]);
      await checkout();
      await checkout();
      expect(await other.balanceOf(id)).toBe(1);
    });

    it('does not replay a rolled-back call that has left its write to the caller', async () => {
      const deposit = (fails: boolean) =>
        bank.transact(id, async (session) => {
          const unsaved = { amount: 0 };
          await idempotency.runOnce(`deposit:${id}`, { onCrash: 'rerun' }, () => (unsaved.amount += 5));
          await bank.add(id, unsaved.amount, session);
          if (fails) throw new Error('no');
        });
      await expect(deposit(true)).rejects.toThrow('no');
      await deposit(false);
      await deposit(false);
      expect(await other.balanceOf(id)).toBe(5);
    });

    it.each([undefined, 'reject'] as const)(
      'does not repeat a rolled-back call with onCrash: %p',
      async (onCrash) => {
        const charge = jest.fn(() => 'charged');
        const call = () =>
          bank.transact(id, async () => {
            await idempotency.runOnce(`charge:${id}`, { onCrash }, charge);
            throw new Error('no');
          });
        await expect(call()).rejects.toThrow('no');
        await expect(call()).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
        expect(charge).toHaveBeenCalledTimes(1);
      },
    );

    it('books all of a generated program or nothing, and all of it at a retry', async () => {
      const writes = fc.array(fc.constantFrom('plain', 'nested', 'parallel', 'idempotent', 'wrapped'), {
        minLength: 1,
        maxLength: 5,
      });
      const faults = fc.constantFrom('none', 'throw', 'successor', 'conflict');
      const programs = await fc.sample(fc.tuple(writes, faults, fc.nat()), {
        seed: SEED + layer.length,
        numRuns: 25,
      });
      for (const [kinds, fault, position] of programs) {
        key = `account:${(id = await newAccount())}`;
        const shared = await newAccount();
        const run = (planned: typeof fault) =>
          bank.transact(id, async (session) => {
            const add = () => bank.add(id, 1, session);
            const actions = {
              plain: add,
              nested: () => bank.db.transaction(add),
              parallel: () => Promise.all([add(), bank.load(shared, session)]),
              idempotent: (i: number) => idempotency.runOnce(`write:${id}:${i}`, { onCrash: 'rerun' }, add),
              wrapped: () => session.withTransaction(add),
              none: () => Promise.resolve(),
              throw: () => Promise.reject(new Error('declined')),
              successor: () => expire().then(() => other.locks.withLock(key, String)),
              conflict: () =>
                other.accounts
                  .updateOne({ _id: shared }, { $inc: { balance: 1 } })
                  .then(() => bank.add(shared, 1, session)),
            };
            const program = kinds.toSpliced(position % (kinds.length + 1), 0, planned as never);
            for (const [i, kind] of program.entries()) await actions[kind](i);
          });
        const hasFailed = (await failureOf(run(fault))) !== 'no failure';
        const balances = [await other.balanceOf(id)];
        if (hasFailed) balances.push(await run('none').then(() => other.balanceOf(id)));
        expect({ kinds, fault, balances }).toEqual({
          kinds,
          fault,
          balances: fault === 'none' ? [kinds.length] : [0, kinds.length],
        });
      }
    });

    it('repeats a commit whose connection broke', async () => {
      await failCommits({ times: 2 }, { closeConnection: true });
      await bank.deposit(id, 1);
      expect(await other.balanceOf(id)).toBe(1);
    });

    it('reports an unconfirmed commit as unknown, also to a retry', async () => {
      await failCommits('alwaysOn', {
        writeConcernError: { code: 64, errmsg: 'waiting for replication timed out' },
      });
      const pay = () => idempotency.runOnce(`pay:${id}`, { onCrash: 'reject' }, () => bank.deposit(id, 1));
      await expect(pay()).rejects.toMatchObject({ outcome: 'unknown' });
      await expect(pay()).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
      expect(await other.balanceOf(id)).toBe(1);
    });

    it("kills only the stale owner's session, which is then never reused", async () => {
      const [innocent, begun, done] = [await newAccount(), deferred(), deferred()];
      const killed: unknown[] = [];
      other.client.on('commandStarted', ({ command }) =>
        killed.push(...((command['killSessions'] as []) ?? [])),
      );
      const bystander = bank.transact(innocent, (session) =>
        bank
          .add(innocent, 1, session)
          .then(begun.resolve)
          .then(() => done.promise),
      );
      await begun.promise;
      const textOf = (lsid: unknown) => (lsid as { id: Buffer }).id.toString('hex');
      const succeed = AsyncResource.bind(() => other.deposit(id, 1)); // outside the stale owner's context
      let stale = '';
      const call = bank.transact(id, async (session) => {
        stale = textOf(session.id);
        await bank.add(id, 100, session);
        await expire();
        await succeed();
      });
      await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
      done.resolve();
      await bystander;
      expect([await other.balanceOf(id), await other.balanceOf(innocent)]).toEqual([1, 1]);
      expect([...new Set(killed.map(textOf))]).toEqual([stale]);
      expect(Array.from({ length: 200 }, () => textOf(bank.client.startSession().id))).not.toContain(stale);
      expect(bank.events).toContainEqual(expect.objectContaining({ type: 'stale-write-refused', key }));
      await eventually(() =>
        expect(other.events).toContainEqual(expect.objectContaining({ type: 'session-terminated', key })),
      );
    });
  });

  it('lets a Mongoose document be saved again after a rollback, and after the commit', async () => {
    const connection = mongoose.createConnection(set.url);
    const locks = opened.service(memoryStore());
    opened.atEnd(() => connection.close());
    const db = new FencedMongoDatabase({
      database: connection,
      keys: ['account:<id>'],
      unguardedKeys: ['account:<id>'],
      locks,
    });
    const account = new (connection.model('Account', new mongoose.Schema({ _id: String, balance: Number })))({
      _id: 'new',
      balance: 1,
    });
    await locks.withLock(key, async () => {
      await failureOf(
        db.transaction((session) => account.save({ session }).then(() => Promise.reject(new Error('no')))),
      );
      await db.transaction((session) => account.save({ session }));
    });
    expect(await other.balanceOf('new')).toBe(1);
    await account.set({ balance: 2 }).save();
    expect(await other.balanceOf('new')).toBe(2);
    await expect(other.deposit(id, 1)).rejects.toThrow('Tokens of two stores');
  });

  it.each([
    ['commitTransaction', () => Promise.resolve(), 'did not confirm the commit'],
    ['abortTransaction', () => Promise.reject(new Error('declined')), 'declined'],
  ])('is ended by the next owner if its %s never arrives', async (command, end, message) => {
    const owner = await openBank(set.url);
    opened.atEnd(() => owner.close());
    await failCommits('alwaysOn', { failCommands: [command], closeConnection: true });
    const call = owner.transact(id, (session) => owner.add(id, 100, session).then(end));
    await expect(call).rejects.toThrow(message);
    await set.admin({ configureFailPoint: 'failCommand', mode: 'off' });
    await other.locks.withLock(key, { waitMs: 20_000 }, () =>
      other.db.transaction((session) => other.add(id, 1, session)),
    );
    expect(await other.balanceOf(id)).toBe(1);
  });

  it('leaves no session listed after a commit or a rollback', async () => {
    await other.deposit(id, 1);
    await expect(other.transact(id, () => Promise.reject(new Error('no')))).rejects.toThrow('no');
    expect(await other.client.db().collection('lock_session').countDocuments({ 'owners.key': key })).toBe(0);
  });

  it('costs a fixed list of commands, and no killSessions after an error of the work', async () => {
    const bank = await openBank(set.url);
    opened.atEnd(() => bank.close());
    await bank.locks.withLock(key, async () => {
      const { names } = commandsOf(bank);
      await bank.db.transaction(() => undefined);
      await failureOf(bank.db.transaction(() => Promise.reject(new Error('declined'))));
      expect(names).toEqual(
        ['commitTransaction', 'abortTransaction'].flatMap((end) => ['update', 'update', end, 'delete']),
      );
    });
  });

  it('checks every key of a lock on several keys', async () => {
    const call = other.locks.withLock(['account:0', key], async () => {
      await other.locks.acceptToken({ key, token: (Date.now() + 1_000) * 1_000 });
      await other.db.transaction((session) => other.add(id, 1, session));
    });
    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT', key });
  });

  it('accepts a received token until there is a newer one', async () => {
    class Ledger {
      @AcceptFencingToken('account:<account>', { from: (_: string, token: number) => token })
      async book(account: string, _token: number, meanwhile?: () => unknown): Promise<void> {
        await meanwhile?.();
        await db.transaction((session) => other.add(account, 1, session));
      }
    }
    const imports = [DistributedLockModule.forRoot({ store: set.url })];
    const app = await (await Test.createTestingModule({ imports, providers: [Ledger] }).compile()).init();
    opened.atEnd(() => app.close());
    const db = new FencedMongoDatabase({
      database: other.client,
      keys: ['account:<id>'],
      locks: app.get(LockService),
    });
    const [ledger, token] = [app.get(Ledger), await other.locks.withLock(key, (lease) => lease.token)];
    await ledger.book(id, token);
    await expect(ledger.book(id, token, () => other.locks.withLock(key, String))).rejects.toThrow('is void');
    await expect(ledger.book(id, token)).rejects.toThrow('is stale');
    await expect(ledger.book(id, 2 * token)).rejects.toThrow('ahead');
    expect(await other.balanceOf(id)).toBe(1);
  });

  it('is ended by release --fence', async () => {
    const call = other.locks.withLock(key, ({ token }) =>
      other.db.transaction(async (session) => {
        await other.add(id, 1, session);
        await runCommand(
          ['release', key, '--token', String(token), '--reason', 'it hangs', '--fence', set.url],
          set.url,
        );
      }),
    );
    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await other.deposit(id, 2);
    expect(await other.balanceOf(id)).toBe(2);
  });

  it('does not run without a matching lock, or with an option of SQL', async () => {
    const { db, locks } = other;
    const work = jest.fn();
    await expect(db.transaction(work)).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
    await expect(locks.withLock('report', () => db.transaction(work))).rejects.toThrow(
      'has no fence for "report"',
    );
    await expect(db.transaction(work, { requireLock: false } as never)).rejects.toThrow(
      'has no option requireLock',
    );
    expect(work).not.toHaveBeenCalled();
  });
});

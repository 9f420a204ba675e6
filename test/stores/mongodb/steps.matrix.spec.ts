import { AsyncResource } from 'node:async_hooks';

import * as fc from 'fast-check';
import type { ClientSession, Document } from 'mongodb';
import mongoose from 'mongoose';
import { type Attempt, lockKey, UndoneError } from 'nestjs-distributed-lock';

import { eventually } from '../../support/eventually.js';
import { SEED } from '../../support/seed.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../support/servers/index.js';
import { type Bank, LAYERS, openBank } from './bank.js';

const RERUN = { onUnknown: 'rerun', keyTtlMs: 3_600_000 } as const;
const UNFINISHED = { code: 'IDEMPOTENCY_UNFINISHED' };
const crash = () => Promise.reject(new Error('crashed'));

describeWithServers(['mongodb'], 'attempt.transaction() on MongoDB', () => {
  let set: MongoReplicaSet;
  let banks: Bank[], bank: Bank, other: Bank;
  let [id, serial] = ['', 0];

  const collection = (name: string) => bank.client.db().collection(name);
  const markers = () => collection('idempotency_marker').find().toArray();
  const fail = (mode: unknown, data: Document = {}) =>
    set.admin({ configureFailPoint: 'failCommand', mode, data });
  const book = ({ transaction }: Attempt, on = bank) =>
    transaction('book', (session: ClientSession) => on.add(id, 1, session));

  beforeAll(async () => {
    set = await startMongoReplicaSet();
    await set.admin({ setParameter: 1, transactionLifetimeLimitSeconds: 3_600, ttlMonitorSleepSecs: 1 });
    banks = await Promise.all(LAYERS.map((layer) => openBank(set.url, layer)));
    [bank, other] = banks as [Bank, Bank];
  });
  afterAll(async () => {
    await Promise.all(banks.map((one) => one.close()));
    await set.stop();
  });
  beforeEach(async () => {
    id = await bank.create(String((serial += 1)));
    await collection('idempotency_marker').deleteMany();
  });
  afterEach(() => fail('off'));

  it('gives a generated program with faults the results and the balance of one run without faults', async () => {
    const fault = fc.constantFrom('none', 'before', 'inside', 'after', 'successor');
    const program = fc.record({
      faults: fc.array(fault, { minLength: 1, maxLength: 3 }),
      hasStep: fc.boolean(),
      isParallel: fc.boolean(),
      isNested: fc.boolean(),
    });
    const succeed = AsyncResource.bind((on: Bank) => on.expire(id).then(() => on.deposit(id, 0)));
    let turn = 0;
    for (const given of await fc.sample(program, { seed: SEED, numRuns: 15 })) {
      id = await bank.create(String((serial += 1)));
      const faults = [...given.faults];
      const charge = jest.fn();
      const run = (on: Bank) =>
        on.pay(id, async ({ step, transaction }) => {
          const strikes = (i: number, kind: string) => faults[i] === kind && (faults[i] = 'none');
          const write = async (i: number) => {
            if (strikes(i, 'before')) await crash();
            const result = await transaction(`write-${i}`, async (session: ClientSession) => {
              const add = () => on.add(id, 10 ** i, session);
              await (given.isNested ? on.db.transaction(add) : add());
              if (strikes(i, 'inside')) await crash();
              if (strikes(i, 'successor')) await succeed(on === bank ? other : bank);
              return `$${i}`;
            });
            return strikes(i, 'after') ? crash() : result;
          };
          if (given.hasStep) await step('charge', {}, charge, RERUN);
          if (given.isParallel) return Promise.all(faults.map((_, i) => write(i)));
          const results = [];
          for (const i of faults.keys()) results.push(await write(i));
          return results;
        });
      const next = () => run(banks[(turn += 1) % banks.length]!);
      for (const kind of given.faults) if (kind !== 'none') await next().catch(String);
      expect([given, await next(), await bank.balanceOf(id), charge.mock.calls.length]).toEqual([
        given,
        faults.map((_, i) => `$${i}`),
        Number('1'.repeat(faults.length)),
        Number(given.hasStep),
      ]);
    }
  });

  it.each(['before', 'during'])('commits nothing if a successor has taken the lock %s it', async (when) => {
    const succeed = AsyncResource.bind(() =>
      other.expire(id).then(() => other.locks.withLock(`account:${id}`, String)),
    );
    const call = bank.pay(id, async ({ transaction }) => {
      if (when === 'before') await succeed();
      await transaction('book', async (session: ClientSession) => {
        await bank.add(id, 1, session);
        if (when === 'during') await succeed();
      });
    });
    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect([await bank.balanceOf(id), await markers()]).toEqual([0, []]);
  });

  it('ends the open transaction of an earlier attempt, also without a lock', async () => {
    const takeOver = AsyncResource.bind(async () => {
      await collection('idempotency_record').updateMany(
        { state: 'running' },
        { $set: { leasedUntil: null } },
      );
      await other.calls.runOnce(`pay:${id}`, {}, (attempt) =>
        book(attempt, other).then(() => 'of the successor'),
      );
    });
    const stale = bank.calls.runOnce(`pay:${id}`, {}, ({ transaction }) =>
      transaction('book', (session: ClientSession) => bank.add(id, 100, session).then(takeOver)),
    );
    expect(await stale).toBe('of the successor');
    expect(await bank.balanceOf(id)).toBe(1);
  });

  it('leaves the call unfinished after an unconfirmed commit, and does not repeat it', async () => {
    await fail('alwaysOn', {
      failCommands: ['commitTransaction'],
      writeConcernError: { code: 64, errmsg: 'timed out' },
    });
    const undo = (error: Error) => Promise.reject(new UndoneError(error));
    await expect(bank.pay(id, (attempt) => book(attempt).catch(undo))).rejects.toMatchObject(UNFINISHED);
    await fail('off');
    await bank.pay(id, book);
    expect(await bank.balanceOf(id)).toBe(1);
  });

  it.each([
    ['ends the call after a rejected commit', 0, { name: 'Error', message: 'undone' }],
    ['does not take the rejected commit of a replay for a rollback', 1, UNFINISHED],
  ])('%s', async (_, balance, error) => {
    if (balance) await bank.pay(id, (attempt) => book(attempt).then(crash)).catch(String);
    await fail({ times: 1 }, { failCommands: ['commitTransaction'], errorCode: 251 });
    const undo = () => Promise.reject(new UndoneError(new Error('undone')));
    await expect(bank.pay(id, (attempt) => book(attempt).catch(undo))).rejects.toMatchObject(error);
    expect(await bank.balanceOf(id)).toBe(balance);
    await set.admin({ killAllSessions: [] }); // the fail point has left the transaction open
  });

  it('keeps the marker of an unfinished call, and purges it after the call', async () => {
    const expireAt = (ms: number) =>
      collection('idempotency_marker').updateMany({}, { $set: { expiresAt: new Date(ms) } });
    for (let run = 0; run < 2; run += 1) {
      await expect(bank.pay(id, (attempt) => book(attempt).then(crash))).rejects.toMatchObject(UNFINISHED);
      expect(await markers()).toMatchObject([{ expiresAt: null }]);
      await expireAt(Date.now()); // as if the call had ended, and the store had lost that write
    }
    const startedAtMs = Date.now();
    await bank.pay(id, book, { retentionMs: 7_200_000 });
    await eventually(async () =>
      expect(Math.round(((await markers())[0]!['expiresAt'] - startedAtMs) / 3_600_000)).toBe(2),
    );
    await expireAt(0);
    await eventually(async () => expect(await markers()).toEqual([]));
    expect(await bank.balanceOf(id)).toBe(1);
  });

  it('rejects an isolation level, and a call that would wait for the transaction around it', async () => {
    const work = jest.fn();
    await expect(
      bank.pay(id, ({ transaction }) => transaction('book', work, { isolation: 'SERIALIZABLE' })),
    ).rejects.toThrow('Omit isolation');
    await expect(
      bank.pay(id, ({ transaction }) => bank.db.transaction(() => transaction('book', work))),
    ).rejects.toThrow('inside a transaction');
    expect(work).not.toHaveBeenCalled();
  });
});

it('gives a UUID of Mongoose or of the driver the key of its text', () => {
  const text = '09190f70-3d30-11e5-8814-0f4df9a59c41';
  const odm = new mongoose.Mongoose({ autoCreate: false, autoIndex: false });
  const { UUID, Binary } = mongoose.mongo;
  const order = odm
    .model('Order', new odm.Schema({ ref: odm.Schema.Types.UUID }))
    .hydrate({ ref: new UUID(text) });
  const keyOf = (id: unknown) => lockKey('order:<id>')({ id: id as string });
  expect([order.ref, new UUID(text)].map(keyOf)).toEqual([`order:${text}`, `order:${text}`]);
  expect(() => keyOf(new Binary(Buffer.alloc(16)))).toThrow('needs a value');
});

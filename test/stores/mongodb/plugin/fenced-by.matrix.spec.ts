import { AsyncResource } from 'node:async_hooks';
import { isDeepStrictEqual } from 'node:util';

import { Logger } from '@nestjs/common';
import mongoose from 'mongoose';
import { lockKey } from 'nestjs-distributed-lock';
import { fencedBy, unfenced } from 'nestjs-distributed-lock/mongodb';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { Opened } from '../../../support/opened.js';
import { seededRandom } from '../../../support/seed.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../../support/servers/index.js';
import { openBank } from '../bank.js';
import { type Application, bare, openApplication, type Untyped } from './application.js';
import { generateWrite, keyOf, type Seat, SEATS } from './generated-writes.js';
import {
  changed,
  credit,
  increment,
  RIGHT,
  RIGHT_BUT_REJECTED,
  WRONG,
  WRONG_BUT_UNSEEN,
} from './programs.js';

const UNFENCED = { code: 'UNFENCED_WRITE' };
const UUID = 'ab0e8400-e29b-41d4-a716-446655440000';

async function outcomeOf(work: () => unknown): Promise<'passed' | 'rejected'> {
  try {
    await work();
    return 'passed';
  } catch (error) {
    if ((error as Untyped).code === UNFENCED.code) return 'rejected';
    throw error;
  }
}

describeWithServers(['mongodb'], 'the Mongoose plugin', () => {
  const opened = new Opened();
  let set: MongoReplicaSet;
  let app: Application;

  beforeAll(async () => void (set = await startMongoReplicaSet()));
  afterAll(() => set.stop());

  function useApplication(options?: Parameters<typeof openApplication>[1]): void {
    beforeAll(async () => void (app = await openApplication(set.url, options)));
    afterAll(() => app.close());
  }

  async function run(program: (typeof RIGHT)[string]) {
    const scene = await app.scene();
    const before = JSON.stringify(await app.documents());
    const outcome = await outcomeOf(() => program(scene));
    return { outcome, hasChanged: JSON.stringify(await app.documents()) !== before };
  }

  it('is not needed for a fenced transaction of the bare driver', async () => {
    const bank = await openBank(set.url.replace('/app', '/driver'));
    opened.atEnd(() => bank.close());
    await bank.deposit(await bank.create('7'), 1);
    const succeed = AsyncResource.bind(() => bank.expire('7').then(() => successor.deposit('7', 10)));
    const successor = await openBank(set.url.replace('/app', '/driver'));
    opened.atEnd(() => successor.close());
    const stale = bank.transact('7', (session) => bank.add('7', 100, session).then(succeed));
    await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await bank.balanceOf('7')).toBe(11);
  });

  describe('by default', () => {
    useApplication();

    // These use each wrapped method, so they fail if Mongoose stops calling one.
    it.each(Object.entries({ ...WRONG, ...RIGHT_BUT_REJECTED }))('rejects %s', async (_, program) => {
      expect(await run(program)).toEqual({ outcome: 'rejected', hasChanged: false });
    });

    it.each(Object.entries(RIGHT))('accepts %s', async (_, program) => {
      expect(await run(program)).toEqual({ outcome: 'passed', hasChanged: true });
    });

    it.each(Object.entries(WRONG_BUT_UNSEEN))('does not see %s', async (_, program) => {
      expect(await run(program)).toEqual({ outcome: 'passed', hasChanged: true });
    });

    it('rejects a generated write just if, without the plugin, it changes a document of another lock', async () => {
      const definition = { _id: Number, hall: String, place: { row: Number }, sold: Number };
      const Plain = app.model('PlainSeat', new app.odm.Schema(definition));
      const plugin = fencedBy(lockKey('seat:<hall>:<place.row>'), { inserts: true });
      const Fenced = app.model('Seat', new app.odm.Schema(definition).plugin(plugin));
      const random = seededRandom('seats');
      const outcomes = new Set<string>();
      for (let left = Number(process.env['PROGRAMS'] ?? 60); left > 0; left -= 1) {
        const write = generateWrite(random);
        const copy = <T>(value: T): T => JSON.parse(JSON.stringify(value));
        const send = (model: Untyped, session?: unknown) =>
          model[write.method](...copy(write.args), { ...write.options, session });
        const seatsOf = async (model: Untyped): Promise<Seat[]> =>
          copy(await bare(model).find().sort({ _id: 1 }).toArray());
        for (const model of [Plain, Fenced])
          await bare(model)
            .deleteMany()
            .then(() => bare(model).insertMany(SEATS));
        await send(Plain);
        const after = await seatsOf(Plain);
        const both = [...SEATS, ...after];
        const touched = both.filter(
          (seat) => both.filter((other) => isDeepStrictEqual(seat, other)).length === 1,
        );
        const isRight = touched.every((seat) => write.keys.includes(keyOf(seat)));
        // The transaction commits after a rejection, so no rollback hides a write.
        const outcome = await app.under(write.keys, (session) => outcomeOf(() => send(Fenced, session)));
        expect([write, outcome, await seatsOf(Fenced)]).toEqual(
          isRight ? [write, 'passed', after] : [write, 'rejected', SEATS],
        );
        outcomes.add(outcome);
      }
      expect(outcomes.size).toBe(2);
    });

    it('reads only if the filter does not name the key', async () => {
      const { Account, under, a, b } = await app.scene();
      const commandsFor = (filter: object) =>
        app.commandsOf(Account, () =>
          under([`account:${a}`, `account:${b}`], (session) =>
            Account.updateMany(filter, increment(), { session }),
          ),
        );
      for (const filter of [
        { _id: a, balance: { $gt: 0 } },
        { _id: { $eq: a } },
        { _id: { $in: [a, b] } },
        { $and: [{ _id: a }, { email: 'a' }] },
        { $or: [{ _id: a }, { _id: b }] },
      ])
        expect(await commandsFor(filter)).toEqual(['update']);
      expect(await commandsFor({ email: 'a' })).toEqual(['find', 'update']);
    });

    it.each([
      ['UUID', UUID],
      ['BigInt', 2n ** 60n + 1n],
      ['Number', 0],
      ['String', 'Zoë: 1'],
    ])('compares a key of the type %s', async (type, id) => {
      const model = app.model(`${type}Card`, app.fenced({ id: type, balance: Number }, 'card:<id>'));
      await model.create({ id });
      const write = (key: string, filter: object) =>
        app.under(key, (session) => model.updateOne(filter, increment(), { session }));
      const key = lockKey('card:<id>')({ id });
      expect(await app.commandsOf(model, () => write(key, { id }))).toEqual(['update']);
      await write(key, {});
      await expect(write('card:1', {})).rejects.toMatchObject({ ...UNFENCED, key });
    });

    it('names the collection, the lock and the fix', async () => {
      const { Account, fenced, a, b } = await app.scene();
      await expect(credit(Account, a)).rejects.toThrow(
        'A write to accounts by updateOne() has no session. It was not sent. Lock "account:<id>", and pass the session of db.transaction()',
      );
      await expect(fenced((session) => credit(Account, b, session))).rejects.toThrow(
        `Lock "account:${b}" before the transaction begins`,
      );
    });

    it('advises to list a key only if the transaction has no lock of its template', async () => {
      const { Entry, Card, fenced, a, b } = await app.scene();
      await expect(fenced((session) => Entry.create([{ accountId: b }], { session }))).rejects.toThrow(
        `Lock "account:${b}" before the transaction begins. For a repair`,
      );
      await expect(fenced((session) => credit(Card, a, session))).rejects.toThrow(
        "list 'card:<id>' in the keys",
      );
    });

    it('names the listed field whose default save() writes', async () => {
      const { User, b } = await app.scene();
      const rename = async () => (await User.findById(b)).set({ name: 'x' }).save();
      await expect(rename()).rejects.toThrow(
        'by updateOne() touches the fenced field "credits", and has no session',
      );
      await unfenced('backfill', () => User.updateMany({ credits: { $exists: false } }, { credits: 0 }));
      expect((await rename()).name).toBe('x');
    });

    it('keeps the changes of a rejected document for its next save()', async () => {
      const { Account, fenced, a } = await app.scene();
      const account = changed(await Account.findById(a));
      await expect(account.save()).rejects.toMatchObject(UNFENCED);
      await fenced((session) => account.save({ session }));
      expect((await Account.findById(a)).balance).toBe(101);
    });

    it('leaves a stale owner and a late write to the fence', async () => {
      const { Account, locks, db, withToken, fenced, a } = await app.scene();
      const stale = withToken(async () => {
        await locks.withLock(`account:${a}`, String);
        await db.transaction((session) => credit(Account, a, session));
      });
      await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
      let account: Untyped;
      const rolledBack = fenced(async (session) => {
        account = await Account.findById(a).session(session);
        throw new Error('declined');
      });
      await expect(rolledBack).rejects.toThrow('declined');
      await expect(changed(account).save()).rejects.toThrow(/declined|transaction/);
      expect((await Account.findById(a)).balance).toBe(100);
    });

    it('accepts a repair that Mongoose buffers until it has connected', async () => {
      const { Account, a, objectId } = await app.scene();
      const late = app.odm.createConnection();
      opened.atEnd(() => late.close());
      const model = app.model('Account', app.fenced({ balance: Number }, 'account:<id>'), late);
      const repairs = unfenced('seed', () =>
        Promise.all([credit(model, a), credit(model.collection, objectId)]),
      );
      const plain = outcomeOf(() => credit(model, a));
      await Promise.all([repairs, late.openUri(set.url)]);
      expect([await plain, (await Account.findById(a)).balance]).toEqual(['rejected', 102]);
    });

    it('guards a model that gets another collection', async () => {
      const copy = app.connection.model('Account', undefined, 'account_copies');
      await expect(copy.deleteMany()).rejects.toMatchObject(UNFENCED);
    });

    if ('useConnection' in mongoose.Model)
      it('guards a model that gets another connection', async () => {
        const model = app.model('Moved', app.fenced({}, 'account:<id>'));
        await model.init();
        model.useConnection(app.connection.useDb('archive'));
        await expect(model.deleteMany()).rejects.toMatchObject(UNFENCED);
      });

    it('lets LockTesting.resetDatabase() delete without locks', async () => {
      const { Account } = await app.scene();
      await LockTesting.resetDatabase(app.nest, () => Account.deleteMany());
      expect(await Account.countDocuments()).toBe(0);
    });

    it.each<[string, () => unknown]>([
      ['needs the lock of a document', () => new app.odm.Schema({}).plugin(fencedBy as Untyped, 'a:<id>')],
      [
        'takes its options itself',
        () => new app.odm.Schema({}).plugin(fencedBy('a:<id>') as Untyped, { inserts: true }),
      ],
      ['is a plugin for a Mongoose schema', () => fencedBy('a:<id>')(class {})],
      ['one or more names', () => fencedBy('a:<id>', { fields: [] })],
      ['names "owner"', () => app.model('Bad', app.fenced({}, 'a:<owner>'))],
      [
        'names "balanse"',
        () => app.model('Bad', app.fenced({ balance: Number }, 'a:<id>', { fields: ['balanse'] })),
      ],
      [
        'differs from an earlier one',
        () => app.connection.model('Bad', app.fenced({}, 'a:<id>'), 'accounts'),
      ],
      [
        'Put it on the base schema',
        () =>
          app.connection
            .model('Log')
            .discriminator('Alert', new app.odm.Schema({}).plugin(fencedBy('a:<id>'))),
      ],
      ['needs a reason', () => unfenced('', String)],
    ])('explains a mistake in its setup: %s', (advice, setUp) => {
      expect(setUp).toThrow(advice);
    });
  });

  describe('with transactionAsyncLocalStorage', () => {
    useApplication({ transactionAsyncLocalStorage: true });

    it('accepts the session that Mongoose adds, and still checks its lock', async () => {
      const { Account, fenced, a, b } = await app.scene();
      const write = (_id: string) => outcomeOf(() => fenced(() => Account.updateOne({ _id }, increment())));
      expect([await write(a), await write(b)]).toEqual(['passed', 'rejected']);
    });
  });

  describe('in observing mode', () => {
    useApplication({ observe: true });

    function watchReports(): string[] {
      const reports: string[] = [];
      const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation((text) => {
        if (String(text).startsWith('[WRITE_WITHOUT_LOCK]')) reports.push(String(text));
      });
      opened.atEnd(async () => warn.mockRestore());
      return reports;
    }

    // Unless it is rejected, the second write waits for the server to end its own transaction.
    const finishing = Object.entries(WRONG).filter(([name]) => !name.startsWith('a second write'));
    it.each(finishing)('names the call site of %s', async (_, program) => {
      const reports = watchReports();
      expect(await run(program)).toEqual({ outcome: 'passed', hasChanged: true });
      expect(reports).toEqual([expect.stringMatching(/At: [^<]*(?:programs|application)\.ts:\d+/)]);
    });

    it('reports a place at its first and tenth write, and no fenced write', async () => {
      const reports = watchReports();
      const { Account, fenced, a } = await app.scene();
      await fenced((session) => credit(Account, a, session));
      for (let i = 0; i < 11; i += 1) await credit(Account, a);
      expect(reports).toEqual([expect.stringContaining('Count: 1.'), expect.stringContaining('Count: 10.')]);
    });
  });
});

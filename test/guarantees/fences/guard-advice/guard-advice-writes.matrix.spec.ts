// Tests the remaining fixes that the guard's messages suggest for locks, tokens and raw SQL. They do not depend on the
// kind of database server.
import { Locked } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { insertOnce, readAndFence, unfenced, withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';

import { deferred } from '../../../support/deferred.js';
import { apart } from '../early-reads/contention.js';
import {
  addFee,
  Bill,
  type Case,
  describeAdvice,
  Receipt,
  type Scene,
  WITH_FEE,
  withLocks,
} from './guard-advice.js';
import { TWO_FEES } from './transaction-programs.js';

const LOCKS: Case[] = [
  {
    mistake: 'writes while another call holds the lock',
    advice: 'Otherwise add @Locked',
    async run(scene, isFixed) {
      class Fees {
        @Locked('bill:<0>')
        add(_id: number) {
          return addFee(scene);
        }
      }
      const held = await apart(() => scene.locks.acquire(`bill:${scene.id}`));
      const fee = isFixed ? withLocks(new Fees(), scene).add(scene.id) : addFee(scene);
      if (!isFixed) await fee.catch(() => undefined);
      await held.run(() => addFee(scene));
      await Promise.all([held.release(), fee]);
    },
    bill: TWO_FEES,
  },
  {
    mistake: 'holds the lock of something else',
    advice: 'Otherwise take both locks',
    run(scene, isFixed) {
      class Fees {
        @Locked(isFixed ? ['customer:<0>', 'bill:<0>'] : 'customer:<0>')
        add(_id: number) {
          return addFee(scene);
        }
      }
      return withLocks(new Fees(), scene).add(scene.id);
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'loads the row under the lock, from an older snapshot',
    advice: 'A transaction with one snapshot must begin inside the lock',
    run(scene, isFixed) {
      const { id, dataSource, bills, locked, load, race } = scene;
      if (isFixed)
        return locked(() => dataSource.transaction('REPEATABLE READ', (manager) => addFee(scene, manager)));
      return dataSource.transaction('REPEATABLE READ', async (manager) => {
        await manager.count(Receipt);
        await race();
        await locked(async () => bills.update(id, { due: (await load(manager)).due + 5 }));
      });
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'locks an id as the URL spells it',
    advice: 'Parse the id before it becomes a key',
    run(scene, isFixed) {
      const text = `0${scene.id}`;
      return scene.locks.withLock(`bill:${isFixed ? BigInt(text) : text}`, () => addFee(scene));
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'reads a row without its id',
    advice: 'needs the id of one row',
    run: ({ id, dataSource, bills, locked, race }, isFixed) =>
      locked(async () => {
        const bill = await readAndFence(Bill, isFixed ? id : { ref: `ref ${id}` }, { dataSource });
        await race();
        await bills.update(id, { due: bill!.due + 5 });
      }),
    bill: WITH_FEE,
  },
];

/** Runs `work` as another process that has received the token of the lock. */
const withToken = ({ id, locks }: Scene, work: (token: number) => Promise<unknown>) =>
  locks.withLock(`bill:${id}`, ({ token }) => apart(() => work(token)));

async function saveFee({ id, bills, load, race }: Scene, expectedLockToken: unknown) {
  const { due } = await load();
  await race();
  await bills.save({ id, due: due + 5 }, { data: { expectedLockToken } });
}

const TOKENS: Case[] = [
  {
    mistake: 'passes a formatted token to save()',
    advice: 'a positive safe integer or its decimal digits',
    run: (scene, isFixed) =>
      withToken(scene, (token) => saveFee(scene, isFixed ? String(token) : token.toFixed(2))),
    bill: WITH_FEE,
  },
  ...(
    [
      ['expects no token', 'each key with the token that was received for it', () => ({})],
      [
        'expects a formatted token',
        'a safe integer',
        (key: string, token: number) => ({ [key]: token.toFixed(2) }),
      ],
    ] as const
  ).map(([mistake, advice, wrong]): Case => ({
    mistake,
    advice,
    run: (scene, isFixed) =>
      withToken(scene, (token) => {
        const key = `bill:${scene.id}`;
        return withExpectedLockToken(isFixed ? { [key]: token } : (wrong(key, token) as never), () =>
          addFee(scene),
        );
      }),
    bill: WITH_FEE,
  })),
  {
    mistake: 'has two tokens for one row',
    advice: 'stop here and read the data again',
    async run(scene, isFixed) {
      const key = `bill:${scene.id}`;
      const old = await scene.locks.withLock(key, ({ token }) => token);
      await scene.race();
      const fee = withToken(scene, (token) =>
        withExpectedLockToken({ [key]: token }, () => saveFee(scene, old)),
      );
      await (isFixed ? fee.catch(() => withToken(scene, (token) => saveFee(scene, token))) : fee);
    },
    bill: WITH_FEE,
  },
];

const insertReceipt = ({ id }: Scene) => `INSERT INTO receipt (id, bill, amount) VALUES (${-id}, ${id}, 1)`;
const UPDATE = 'Use save(), update() or an update query builder';

/** Each row has the mistake, the guard's advice, the raw SQL that is rejected, and the code that replaces it. */
const REPLACEMENTS: [
  string,
  string,
  (scene: Scene) => string,
  (scene: Scene) => Promise<unknown>,
  Partial<Case>,
][] = [
  [
    'updates with raw SQL instead of save()',
    UPDATE,
    () => 'UPDATE bill SET due = due + 5',
    async ({ bills, load }) => load().then((bill) => bills.save({ ...bill, due: bill.due + 5 })),
    { bill: WITH_FEE },
  ],
  [
    'updates with raw SQL instead of a query builder',
    UPDATE,
    () => 'UPDATE bill SET due = due + 5',
    ({ id, bills }) =>
      bills
        .createQueryBuilder()
        .update()
        .set({ due: () => 'due + 5' })
        .where('id = :id', { id })
        .execute(),
    { bill: WITH_FEE },
  ],
  [
    'inserts with raw SQL',
    'Use save() or insert()',
    insertReceipt,
    ({ id, receipts }) => receipts.save({ bill: id, amount: 1 }),
    { receipts: [[1], []] },
  ],
  [
    'deletes with raw SQL',
    'Use delete() or remove()',
    () => 'DELETE FROM receipt',
    async ({ id, receipts }) => {
      await receipts.insert([1, 2].map((amount) => ({ bill: id, amount })));
      await receipts.remove(await receipts.findBy({ bill: id, amount: 1 }));
    },
    { receipts: [[2], []] },
  ],
  [
    'ignores a conflict in raw SQL',
    'orIgnore() alone',
    (scene) => `${insertReceipt(scene)} ON CONFLICT DO NOTHING`,
    ({ id, bills }) =>
      bills
        .createQueryBuilder()
        .insert()
        .values({ ref: `ref ${id}`, note: 'new' })
        .orIgnore()
        .execute(),
    {},
  ],
  [
    'ignores a conflict in raw SQL',
    'insertOnce()',
    (scene) => `${insertReceipt(scene)} ON CONFLICT DO NOTHING`,
    ({ id, bills }) => insertOnce(bills, { ref: `ref ${id}`, note: 'new' }, { key: ['ref'] }),
    {},
  ],
];

const RAW_SQL: Case[] = [
  ...REPLACEMENTS.map(([mistake, advice, sql, replacement, result]): Case => ({
    mistake,
    advice,
    run: (scene, isFixed) =>
      scene.locked(async () => {
        await scene.race();
        await (isFixed ? replacement(scene) : scene.dataSource.query(sql(scene)));
      }),
    ...result,
  })),
  ...(
    [
      ['migrates with raw SQL', "If no lock is needed, as in a migration, use unfenced('why'", undefined],
      ['gives no reason', 'needs a reason', ''],
    ] as const
  ).map(([mistake, advice, noReason]): Case => ({
    mistake,
    advice,
    async run({ id, dataSource, race }, isFixed) {
      const migrate = () => dataSource.query(`UPDATE bill SET note = 'migrated' WHERE id = ${id}`);
      const reason = isFixed ? 'no replica runs yet' : noReason;
      await (reason === undefined ? migrate() : unfenced(reason, migrate));
      await race();
    },
    bill: { note: 'migrated' },
  })),
  ...(
    [
      ['empties a table between tests', false],
      ['inserts its fixtures again', true],
    ] as const
  ).map(([mistake, isUnfenced]): Case => ({
    mistake,
    advice: 'If a test empties the database, do that in LockTesting.resetDatabase(app',
    async run({ id, locks, dataSource, receipts, locked }, isFixed) {
      await locked(() => receipts.insert({ bill: id, amount: 1 }));
      const empty = () => dataSource.query('DELETE FROM receipt');
      if (isFixed) await LockTesting.resetDatabase(locks, empty);
      else await (isUnfenced ? unfenced('the next test begins', empty) : empty());
      await receipts.insert({ bill: id, amount: 2 });
    },
    receipts: [[2], []],
  })),
];

const OBSERVING: Case[] = [
  {
    mistake: 'does not await its write',
    advice: 'Await the write inside the locked method',
    replica: (owners) => owners.add({ mode: 'observe' }),
    async run(scene, isFixed) {
      const mayWrite = deferred();
      let fee!: Promise<unknown>;
      await scene.locked(async () => {
        const { due } = await scene.load();
        fee = mayWrite.promise.then(() => scene.bills.update(scene.id, { due: due + 5 }));
        if (isFixed) await Promise.all([fee, scene.race().then(mayWrite.resolve)]);
      });
      await scene.race();
      mayWrite.resolve();
      await fee;
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'is paused before its write',
    advice: 'enforcement prevents this lost update',
    replica: (owners, isFixed) => owners.add({ mode: isFixed ? 'enforce' : 'observe' }),
    run: ({ id, locks, owners, second, bills, load, race }) =>
      locks
        .withLock(`bill:${id}`, async (lease) => {
          const { due } = await load();
          await (await owners.takeOver(lease, second)).release();
          await race();
          await bills.update(id, { due: due + 5 });
        })
        .catch(expectCode('FENCED_OUT', 'LEASE_LOST')),
  },
  {
    mistake: 'loses its lock before COMMIT',
    advice: 'Enforce the guard, which rolls such a transaction back',
    replica: (owners, isFixed) => owners.add({ mode: isFixed ? 'enforce' : 'observe' }),
    run: ({ id, locks, dataSource }) =>
      locks
        .withLock(`bill:${id}`, (lease) =>
          dataSource.transaction(async (manager) => {
            await manager.insert(Receipt, { bill: id, amount: 5 });
            await lease.release();
          }),
        )
        .catch(expectCode('LOCK_NOT_HELD')),
  },
];

function expectCode(...codes: string[]) {
  return (error: Error & { code: string }) => {
    if (!codes.includes(error.code)) throw error;
  };
}

describeAdvice(
  'the advice of the guard on writes',
  [...LOCKS, ...TOKENS, ...RAW_SQL, ...OBSERVING],
  ['postgres'],
);

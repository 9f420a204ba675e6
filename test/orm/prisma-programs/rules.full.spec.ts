/* The rules for batches, savepoints and assigned members that the generated programs do not reach. */
import { prismaAdapter } from 'nestjs-distributed-lock/orm';

import { describeOnDatabases } from '../../support/databases.js';
import { Bank, gate } from '../bank.js';
import { FaultyNetwork } from '../faulty-network.js';
import { driver, prisma } from '../libraries.js';
import type { PrismaClient } from '../prisma-client.js';
import { around, type Extend, replicaWith } from './clients.js';
import { pause } from './play.js';

type Work = (tx: PrismaClient) => unknown;

const MISSING = -1;
const DECLINED = new Error('declined');
const add = (tx: PrismaClient, id: number) =>
  tx.account.update({ where: { id }, data: { balance: { increment: 1 } } });
const codeOf = (error: { code?: string; message: string }) => error.code ?? error.message;

/** Like prisma-extension-kysely, it gives each `tx` a helper that is bound to that transaction. */
const assigning =
  (isDeclared: boolean, seen = new WeakSet<object>()): Extend =>
  (client) => {
    const extended = client.$extends({ client: isDeclared ? { $add: (id: number) => add(client, id) } : {} });
    const $transaction = async (work: Work, options: object) => {
      await pause(1);
      return extended.$transaction((tx: PrismaClient) => {
        tx.$add = (id: number) => add(tx, id);
        seen.add(tx);
        return work(tx);
      }, options);
    };
    return new Proxy(extended, {
      get: (target, name) => (name === '$transaction' ? $transaction : target[name]),
    });
  };

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql'],
  'a fenced transaction of Prisma',
  (_, _dialect, kind) => {
    const bank = new Bank(kind, driver);

    async function setUp(extend: Extend = (client) => client) {
      const [replica, account] = [await replicaWith(bank, extend), await bank.account()];
      const fenced = (work: Work, key = account.key) =>
        replica.locks.withLock(key, () => replica.db.transaction(work));
      return { ...replica, ...account, fenced };
    }

    describe('with a batch', () => {
      it('runs none of it if an element is no operation', async () => {
        const { fenced, id, balance } = await setUp();
        await fenced(async (tx) => {
          expect(() => tx.$transaction([add(tx, id), add(tx, id), Promise.resolve()])).toThrow(
            'All elements',
          );
          await add(tx, id);
        });
        expect(await balance()).toBe(1);
      });

      it('undoes it if the root client was given the operations of tx', async () => {
        const { fenced, main, id, balance } = await setUp();
        expect(await fenced((tx) => main.$transaction([add(tx, id), add(tx, MISSING)]).catch(codeOf))).toBe(
          'P2025',
        );
        expect(await balance()).toBe(0);
      });

      it("keeps the application's own savepoint commands", async () => {
        const { fenced, id, balance } = await setUp();
        await fenced(async (tx) => {
          await tx.$transaction([add(tx, id), tx.$executeRaw`SAVEPOINT mine`, add(tx, id)]);
          await tx.$transaction([tx.$executeRawUnsafe('ROLLBACK TO SAVEPOINT mine'), add(tx, id)]);
        });
        expect(await balance()).toBe(2);
      });

      it('undoes what an extension has sent for it', async () => {
        let current: PrismaClient;
        const audit = await bank.account();
        const { fenced, id, balance } = await setUp(
          around(async ({ args, query }) => {
            if (args.where.id !== audit.id) await add(current, audit.id);
            return query(args);
          }),
        );
        await fenced(async (tx) => {
          current = tx;
          await tx.$transaction([add(tx, id), add(tx, id)]);
          await tx.$transaction([add(tx, id), add(tx, MISSING)]).catch(codeOf);
        });
        expect([await balance(), await audit.balance()]).toEqual([2, 2]);
      });

      if (kind === 'postgres')
        it('keeps a setting that the work has sent first, although the batch fails', async () => {
          const { fenced, id } = await setUp(around(({ args, query }) => query(args)));
          const setting = await fenced(async (tx) => {
            await tx.$executeRaw`SELECT set_config('app.tenant', 'acme', true)`;
            await tx.$transaction([add(tx, id), add(tx, MISSING)]).catch(codeOf);
            return tx.$queryRaw`SELECT current_setting('app.tenant') AS tenant`;
          });
          expect(setting).toEqual([{ tenant: 'acme' }]);
        });

      it('undoes it if an extension throws, and lets an extension respond without a query', async () => {
        const { fenced, id, balance } = await setUp(
          around(async ({ operation, args, query }) => {
            if (operation === 'delete') throw DECLINED;
            return operation === 'count' ? 'cached' : query(args);
          }),
        );
        await fenced(async (tx) => {
          const rejected = tx.$transaction([add(tx, id), tx.account.delete({ where: { id } }), add(tx, id)]);
          await expect(rejected).rejects.toBe(DECLINED);
          expect(await tx.$transaction([tx.account.count(), add(tx, id)])).toEqual([
            'cached',
            { id, balance: 1 },
          ]);
        });
        expect(await balance()).toBe(1);
      });

      it('lets one of its operations wait for an earlier one, as a cache does', async () => {
        let counting: Promise<unknown> | undefined;
        const { fenced, id, balance } = await setUp(
          around(({ operation, args, query }) =>
            operation === 'count' ? (counting ??= pause(200).then(() => query(args))) : query(args),
          ),
        );
        await fenced(async (tx) => {
          const earlier = tx.account.count().then(Number);
          await Promise.all([earlier, tx.$transaction([add(tx, id), tx.account.count()])]);
        });
        expect(await balance()).toBe(1);
      }, 20_000);

      it('lets an extension wait for what a later operation would load, as a cache does', async () => {
        let current: PrismaClient;
        let counting: Promise<unknown> | undefined;
        const { fenced, id, balance } = await setUp(
          around(async ({ operation, args, query }) => {
            if (operation === 'count') return (counting ??= query(args).then(Number));
            await current.account.count();
            return query(args);
          }),
        );
        await fenced((tx) => (current = tx).$transaction([add(tx, id), tx.account.count()]));
        expect(await balance()).toBe(1);
      });

      it('lets its extension wait for a batch that the extension of a parallel query has begun', async () => {
        let current: PrismaClient;
        let prepared: Promise<unknown> | undefined;
        const { fenced, id, balance } = await setUp(
          around(async ({ operation, args, query }) => {
            if (operation !== 'count')
              await (prepared ??= current.$transaction([current.account.count(), current.account.count()]));
            return query(args);
          }),
        );
        await fenced((tx) => {
          current = tx;
          return Promise.all([
            tx.$transaction([add(tx, id), add(tx, id)]),
            tx.account.findUnique({ where: { id } }),
          ]);
        });
        expect(await balance()).toBe(2);
      }, 10_000);

      it('passes a limiter that its operations would reach out of order', async () => {
        let last: Promise<unknown> = Promise.resolve();
        let turns = 30;
        const { fenced, id, balance } = await setUp(
          around(async ({ args, query }) => {
            await pause((turns -= 10));
            return (last = Promise.allSettled([last]).then(() => query(args)));
          }),
        );
        const results = await fenced((tx) => tx.$transaction([add(tx, id), add(tx, id), add(tx, id)]));
        expect([results, await balance()]).toMatchObject([
          [{ balance: 1 }, { balance: 2 }, { balance: 3 }],
          3,
        ]);
      });

      describe('whose extension waits for a write beside it', () => {
        async function runBeside(operationsOf: (tx: PrismaClient, id: number) => unknown[]) {
          const other = await bank.account();
          const [inBatch, written] = [gate(), gate()];
          const { fenced, id, balance } = await setUp(
            around(async ({ args, query }) => {
              const result = await query(args);
              if (args.where.id === other.id) return result;
              inBatch.open();
              return written.opened.then(() => result);
            }),
          );
          const outcome = await fenced(async (tx) => {
            const beside = inBatch.opened.then(() => add(tx, other.id)).then(written.open);
            await Promise.all([beside, tx.$transaction(operationsOf(tx, id)).catch(codeOf)]);
          }).then(() => 'committed', codeOf);
          return [outcome, await balance(), await other.balance()];
        }

        it('lets that write pass', async () => {
          expect(await runBeside((tx, id) => [add(tx, id), add(tx, id)])).toEqual(['committed', 2, 1]);
        });

        it('fails the transaction if it then fails after a write, although the work catches the error', async () => {
          expect(await runBeside((tx, id) => [add(tx, id), add(tx, MISSING)])).toEqual(['P2025', 0, 0]);
        });

        it('keeps that write if it then fails before its own first write', async () => {
          const operationsOf = (tx: PrismaClient, id: number) => [
            tx.account.findUnique({ where: { id } }),
            add(tx, MISSING),
          ];
          expect(await runBeside(operationsOf)).toEqual(['committed', 0, 1]);
        });
      });

      it('is not split by a savepoint that begins while its extension waits, and then rolls back', async () => {
        const inBatch = gate();
        const { fenced, id, balance } = await setUp(
          around(({ args, query }) => query(args).finally(() => (inBatch.open(), pause(200)))),
        );
        await fenced(async (tx) => {
          const batch = tx.$transaction([add(tx, id), add(tx, id)]);
          await inBatch.opened;
          await tx.$transaction(() => batch.then(() => Promise.reject(DECLINED))).catch(codeOf);
        });
        expect(await balance()).toBe(2);
      });

      it('runs between the operations that were started before and after it, also with an extension', async () => {
        const { fenced, id } = await setUp(around(({ args, query }) => query(args)));
        const balanceOf = ({ balance }: { balance: number }) => balance;
        const balances = await fenced((tx) =>
          Promise.all([
            add(tx, id).then(balanceOf),
            tx.$transaction([add(tx, id), add(tx, id)]).then((rows: []) => rows.map(balanceOf)),
            add(tx, id).then(balanceOf),
          ]),
        );
        expect(balances).toEqual([1, [2, 3], 4]);
      });

      it('commits all of it if the work returns while it runs through an extension', async () => {
        const begun = gate();
        const { fenced, id, balance } = await setUp(around(({ args, query }) => (begun.open(), query(args))));
        let batch: Promise<unknown> | undefined;
        await fenced(async (tx) => {
          batch = tx.$transaction([add(tx, id), tx.$executeRaw`SELECT 1`, add(tx, id)]);
          await begun.opened;
        });
        await batch;
        expect(await balance()).toBe(2);
      });

      it('rolls back without waiting for an extension that never returns', async () => {
        const stuck = gate();
        const { fenced, id, balance } = await setUp(
          around(async ({ operation, args, query }) => {
            const result = await query(args);
            return operation === 'count' ? new Promise(() => stuck.open()) : result;
          }),
        );
        const failing = fenced(async (tx) => {
          tx.$transaction([add(tx, id), tx.account.count(), add(tx, id)]).catch(codeOf);
          await stuck.opened;
          throw DECLINED;
        });
        await expect(failing).rejects.toBe(DECLINED);
        await fenced((tx) => add(tx, id));
        expect(await balance()).toBe(1);
      });

      it('runs it under a lock that was acquired inside the transaction', async () => {
        const { db, locks, key, id, balance } = await setUp(around(({ args, query }) => query(args)));
        const work: Work = (tx) =>
          locks.withLock(key, async () => {
            await tx.$transaction([add(tx, id), add(tx, MISSING)]).catch(codeOf);
            await tx.$transaction([add(tx, id), add(tx, id)]);
          });
        await db.transaction(work, { requireLock: false, isolation: 'READ COMMITTED' });
        expect(await balance()).toBe(2);
      });
    });

    describe('with a savepoint', () => {
      it('commits no half of one that the work has not awaited', async () => {
        const { fenced, id, balance } = await setUp();
        const [debited, ended] = [gate(), gate()];
        let savepoint: Promise<unknown> | undefined;
        const call = fenced(async (tx) => {
          const transfer: Work = async (inner) => {
            await add(inner, id);
            debited.open();
            await ended.opened;
            await add(inner, id);
          };
          savepoint = tx.$transaction(transfer).catch(codeOf);
          await debited.opened;
        });
        await expect(call.finally(ended.open)).rejects.toThrow('Await each tx.$transaction()');
        expect([await savepoint, await balance()]).toEqual(['OUTSIDE_TRANSACTION', 0]);
      });

      it.each(['the work', 'another savepoint'])(
        'commits nothing if it ends while %s rolls back',
        async (who) => {
          const { fenced, id, balance } = await setUp();
          // Its callback returns after a growing number of turns, so that some return between the steps of the rollback.
          for (let turns = 0; turns < 60; turns += 1) {
            const inside = gate();
            let savepoint: Promise<unknown> | undefined;
            const abandon: Work = async (tx) => {
              savepoint = tx.$transaction(() => (inside.open(), pause(turns * 2 + 2))).catch(codeOf);
              await inside.opened;
              throw DECLINED;
            };
            const call = fenced(async (tx) => {
              await add(tx, id);
              await (who === 'the work' ? abandon(tx) : tx.$transaction(abandon));
            });
            await expect(call).rejects.toBe(DECLINED);
            await savepoint;
          }
          expect(await balance()).toBe(0);
        },
      );

      it('rolls back, and leaves its connection usable, if one has outlasted another', async () => {
        const { fenced, main, id, balance } = await setUp();
        const [inside, ended] = [gate(), gate()];
        const forget: Work = (outer) => {
          outer.$transaction(() => (inside.open(), ended.opened)).catch(codeOf);
          return inside.opened;
        };
        const call = fenced(async (tx) => {
          await add(tx, id);
          await tx.$transaction(forget).catch(codeOf);
        });
        await expect(call.finally(ended.open)).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
        await Promise.all(
          [1, 2].map(() =>
            main.$executeRawUnsafe(`UPDATE account SET balance = balance + 1 WHERE id = ${id}`),
          ),
        );
        expect(await balance()).toBe(2);
      });
    });

    it.each([
      ['declared', true],
      ['undeclared', false],
    ])('keeps what an extension has assigned to tx, if it is %s', async (_name, isDeclared) => {
      const seen = new WeakSet<object>();
      const { fenced, id, balance } = await setUp(assigning(isDeclared, seen));
      const other = await bank.account();
      const [begun, otherBegun, written] = [gate(), gate(), gate()];
      const failing = fenced(async (tx) => {
        begun.open();
        await otherBegun.opened;
        await tx.$add(id);
        await tx.$transaction((inner: PrismaClient) => inner.$add(id));
        throw DECLINED;
      });
      const ended = expect(failing.finally(written.open)).rejects.toBe(DECLINED);
      await begun.opened;
      const work: Work = async (tx) => {
        otherBegun.open();
        await written.opened;
        await tx.$add(other.id);
        return seen.has(tx);
      };
      expect(await fenced(work, other.key)).toBe(true);
      await ended;
      expect([await balance(), await other.balance()]).toEqual([0, 1]);
    });

    it.each(['_transactionWithArray', '_requestHandler'])('rejects a client without %s', async (member) => {
      const client = await prisma(bank.url, kind, 1);
      bank.afterTest(() => client.close());
      const internals = (client.main as PrismaClient)._originalClient;
      const future = { _originalClient: Object.create(internals, { [member]: { value: undefined } }) };
      expect(() => prismaAdapter(future as PrismaClient)).toThrow('prismaAdapter() needs a PrismaClient');
    });

    it('fails the boot if a statement bypasses the hook of the request handler', async () => {
      const client = await prisma(bank.url, kind, 1);
      bank.afterTest(() => client.close());
      Reflect.deleteProperty((client.main as PrismaClient)._requestHandler, 'request');
      await expect(bank.replica({ adapter: client.adapter })).rejects.toThrow(
        'prismaAdapter() needs a PrismaClient',
      );
    });
  },
);

describeOnDatabases(['postgres'], 'a batch of Prisma whose rollback times out', (_start, _dialect, kind) => {
  const bank = new Bank(kind, driver);

  it('fails its transaction, although the work catches the error', async () => {
    const network = await FaultyNetwork.to(bank.url);
    bank.afterTest(() => network.stop());
    const client = await prisma(`${network.url}?query_timeout=2000`, kind, 1);
    bank.afterTest(() => client.close());
    const { locks, db } = await bank.replica({ adapter: client.adapter });
    const { id, key, balance } = await bank.account();
    const work: Work = async (tx) => {
      // pg drops a statement that times out in its queue, as ROLLBACK TO does behind this one.
      network.arm('late response', (chunk) => chunk.includes('SELECT 42'));
      await tx.$transaction([add(tx, id), tx.$executeRaw`SELECT 42`, add(tx, id)]).catch(codeOf);
      network.thaw();
    };
    await expect(locks.withLock(key, () => db.transaction(work))).rejects.toThrow('Query read timeout');
    expect(await balance()).toBe(0);
  });
});

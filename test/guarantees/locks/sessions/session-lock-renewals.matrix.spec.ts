// All commands of a session lock store share one connection, so each statement of a renewal delays new calls.
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startProxy } from '../../../support/servers/index.js';
import { sessionLocks } from '../../../support/stores.js';

const TIMEOUT_MS = 5_000;
const claimOf = (key: string) => ({ key, ownerId: `owner of ${key}`, ttlMs: 60_000 });

for (const { title, kind, start, dataSource, store, countLocks } of sessionLocks)
  describeWithServers([kind], `A renewal of ${title}`, () => {
    const opened = new Opened();

    async function holdingOneLock() {
      const { port } = opened.server(await start());
      const admin = await dataSource(port).initialize();
      opened.atEnd(() => admin.destroy());
      let attempts = 0;
      const countAttempts = (chunk: Buffer) =>
        void (attempts += Number(/GET_LOCK|pg_try_advisory_lock/.test(String(chunk))));
      const proxy = opened.server(await startProxy(port, countAttempts));
      const locks = opened.store(store(dataSource(proxy.port)));
      await locks.tryAcquire(claimOf('k'), TIMEOUT_MS);
      const isLocked = async () => Number((await admin.query<{ n: unknown }[]>(countLocks))[0]?.n) > 0;

      /** Also counts the statements that try to take a session lock. */
      async function renew(...keys: string[]) {
        attempts = 0;
        const responses = await locks.renew(keys.map(claimOf), TIMEOUT_MS);
        return { responses, attempts, isLocked: await isLocked() };
      }
      async function loseConnection() {
        proxy.cut();
        await until('the server has freed the session lock', async () => !(await isLocked()));
        await proxy.heal();
      }
      return { locks, renew, loseConnection };
    }

    it('sends no statement for a session lock that its connection has acquired', async () => {
      const { renew } = await holdingOneLock();

      expect(await renew('k')).toEqual({ responses: ['renewed'], attempts: 0, isLocked: true });
    });

    it('takes the session lock of a former connection, beside one that the new connection has acquired', async () => {
      const { locks, renew, loseConnection } = await holdingOneLock();
      await loseConnection();
      await locks.tryAcquire(claimOf('other'), TIMEOUT_MS);

      expect(await renew('other', 'k')).toMatchObject({ responses: ['renewed', 'renewed'], attempts: 1 });
      await locks.release({ ...claimOf('other'), keepForMs: 0 }, TIMEOUT_MS);
      // The former connection may still have had it, so the next renewal asks again.
      expect(await renew('k')).toEqual({ responses: ['renewed'], attempts: 1, isLocked: true });
    });
  });

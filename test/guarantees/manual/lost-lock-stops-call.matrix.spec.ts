// Follows "Free a stuck lock" in docs/production/runbook.md, for a method that also has @Idempotent.

import { IdempotencyService, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';

import { loggedApp } from '../../nest/setups/logged-app.js';
import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';

describeWithServers(['redis'], 'an idempotent call that hangs', () => {
  const opened = new Opened();

  async function hang(maxHoldMs: number, onCrash: 'stop' | 'rerun') {
    const [begun, woken] = [deferred(), deferred()];
    let runs = 0;
    class Invoices {
      @Idempotent('send:<id>', { onCrash, waitMs: 60_000 })
      @Locked('invoice:<id>', { ttlMs: 3_000, maxHoldMs })
      async send(id: string) {
        runs += 1;
        if (runs > 1) return id;
        begun.resolve();
        return woken.promise;
      }
    }
    const options = { store: opened.server(await startRedis()).url, namespace: 'shop' };
    const boot = async () => (await loggedApp(opened, options, { providers: [Invoices] })).app;
    const [holder, other] = [await boot(), await boot()];
    const hanging = Promise.allSettled([holder.get(Invoices).send('42')]);
    opened.atEnd(() => (woken.resolve(), hanging));
    await begun.promise;
    const locks = other.get(LockService);
    return {
      locks,
      calls: other.get(IdempotencyService),
      retry: () => other.get(Invoices).send('42'),
      runs: () => runs,
    };
  }

  async function forceRelease(locks: LockService): Promise<void> {
    const { holder } = await locks.show('invoice:42');
    await locks.forceRelease('invoice:42', { token: holder!.token!, reason: 'it hangs' });
  }

  const isFree = (locks: LockService) =>
    until('the lock is free', async () => (await locks.show('invoice:42')).holder === null);

  describe.each([
    ['a forced release', Infinity, forceRelease],
    ['maxHoldMs', 4_000, isFree],
  ])('after %s', (_, maxHoldMs, loseLock) => {
    it('stops, and runs again only when it is settled', async () => {
      const { locks, calls, retry, runs } = await hang(maxHoldMs, 'stop');
      await loseLock(locks);
      await expect(retry()).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
      expect(await calls.unfinished()).toMatchObject([{ key: 'send:42', reason: 'crashed' }]);
      expect(runs()).toBe(1);
      await calls.forget('send:42');
      expect([await retry(), runs()]).toEqual(['42', 2]);
    });

    it("runs again beside its hanging code with onCrash: 'rerun'", async () => {
      const { locks, retry, runs } = await hang(maxHoldMs, 'rerun');
      await loseLock(locks);
      expect([await retry(), runs()]).toEqual(['42', 2]);
    });
  });
});

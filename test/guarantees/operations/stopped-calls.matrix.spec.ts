// An operator finds each call that has stopped after a crash, and can settle it.

import { createRequire } from 'node:module';
import { join } from 'node:path';

import { Logger, type INestApplication } from '@nestjs/common';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { Registry } from 'prom-client';
import request from 'supertest';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { eventually } from '../../support/eventually.js';
import { runCommand, runSuggested } from '../../support/processes/command-line.js';
import { databaseAt } from '../../support/store-places.js';
import { describeOn, type RecordPlace } from '../../support/stores.js';
import { LEASE_MS, type ReplicaOptions, Replicas, STOPPED } from '../idempotency/crashing-replicas.js';

const ENCRYPTION = join(__dirname, 'reversing-encryption.cjs');
const { encryption } = createRequire(__filename)(ENCRYPTION);
const SHARED = ['redis', 'postgres', 'mariadb', 'sqlite', 'mongodb'] as const;
const WAYS = [
  ['without encryption', {}, []],
  ['with encryption', { encryption }, ['--encryption', ENCRYPTION]],
] as const;

function scenes(replicas: Replicas, idempotency: ReplicaOptions['idempotency']) {
  const boot = (options?: ReplicaOptions) => replicas.boot({ idempotency, ...options });
  async function crash() {
    const owner = await boot();
    await owner.begin();
    await owner.die();
  }
  async function crashAndRetry(options?: ReplicaOptions) {
    await crash();
    const next = await boot(options);
    expect(await next.pay(() => 'ran')).toBe(STOPPED);
    return next;
  }
  return { boot, crash, crashAndRetry, logged: () => warningsIn(replicas.errors, 'CALL_STOPPED') };
}

describeOn(['memory', ...SHARED], 'A stopped call', (start) => {
  const replicas = new Replicas(start);

  describe.each(WAYS)('%s', (_, idempotency) => {
    const { boot, crash, crashAndRetry, logged } = scenes(replicas, idempotency);
    const isEncrypted = 'encryption' in idempotency;
    const LISTED = { key: 'payment:1', state: 'abandoned', reason: 'crashed', method: 'payment:<id>' };

    /** What a new process shows, in each place. */
    async function seenBy(options?: ReplicaOptions) {
      const registry = new Registry();
      const dashboard = LockDashboardModule.forRoot({ guards: [{ canActivate: () => true }] });
      const imports = [dashboard, LockMetricsModule.forRoot({ registry })];
      const { app, calls } = await boot({ ...options, imports });
      const { body } = await request((app as INestApplication).getHttpServer()).get('/locks/calls');
      return {
        unfinished: (await calls.unfinished()).map(({ key }) => key),
        dashboard: body.calls.map(({ key }: { key: string }) => key),
        metric: Number(/^idempotency_unfinished_calls\S* (\d+)/m.exec(await registry.metrics())?.[1]),
      };
    }
    const only = (...keys: string[]) => ({ unfinished: keys, dashboard: keys, metric: keys.length });

    it('is logged once with its key, however many replicas meet it', async () => {
      await crash();
      const all = [await boot(), await boot(), await boot()];
      for (let round = 0; round < 2; round += 1)
        expect(await Promise.all(all.map(({ pay }) => pay(() => 'ran')))).toEqual(Array(3).fill(STOPPED));
      expect(logged()).toEqual([expect.stringContaining('"payment:1" (payment:<id>)')]);
    });

    it('is logged by its owner if that has lost its lock, and not again by a retry', async () => {
      const [owner, next] = [await boot(), await boot()];
      await owner.pay(owner.loseLock);
      expect(await owner.calls.unfinished()).toMatchObject([LISTED]);
      expect(await next.pay(() => 'ran')).toBe(STOPPED);
      expect(logged()).toEqual([expect.stringContaining('"payment:1"')]);
    });

    it('is shown by the process that met it, and by a new one, but not in another namespace', async () => {
      const next = await crashAndRetry();
      expect(await next.calls.unfinished()).toMatchObject([LISTED]);
      expect(await seenBy()).toEqual(only('payment:1'));
      expect(await seenBy({ namespace: 'other' })).toEqual(only());
    });

    it('is not shown while its owner lives, or if its retry would run', async () => {
      await (await boot()).begin('2');
      const repeatable = await boot({ call: { onCrash: 'rerun' } });
      await repeatable.begin();
      await repeatable.die();
      expect(await seenBy()).toEqual(only());
    });

    describe.each([
      ['that was retried', crashAndRetry, 'payment:1'],
      ['that nobody retried', crash, isEncrypted ? '' : 'payment:1'],
    ])('%s', (_, stop, key) => {
      it.each([
        ['resolve', 'paid by hand'],
        ['forget', 'ran'],
      ])('is gone after %s(), and its retry gets "%s"', async (action, result) => {
        await stop();
        expect(await seenBy()).toEqual(only(key));
        const { calls, pay } = await boot();
        const [call] = await calls.unfinished();
        expect(call).toMatchObject({ ...LISTED, key, id: expect.stringMatching(/^[\w-]{43}$/) });
        await (action === 'resolve' ? calls.resolve(call!, result) : calls.forget(call!));
        expect(await seenBy()).toEqual(only());
        expect(await pay(() => 'ran')).toBe(result);
      });
    });

    it('is logged again if it crashes again after forget()', async () => {
      const next = await crashAndRetry();
      await (await boot()).calls.forget('payment:1');
      await crash();
      await eventually(async () => expect(await next.pay(() => 'ran')).toBe(STOPPED));
      expect(logged()).toHaveLength(2);
    });

    it('is logged once if nobody retries it', async () => {
      await crash();
      const all = [await boot(), await boot()];
      const id = (await all[0]!.calls.unfinished())[0]!.id;
      for (const { calls, clock, idle } of all) {
        const searches = jest.spyOn(calls.stopped, 'search');
        calls.watchStoppedCalls(); // An application under test does not search by itself.
        for (const search of [0, 1]) {
          await clock.advance(LEASE_MS);
          await searches.mock.results[search]!.value;
          await idle();
        }
      }
      expect(logged()).toEqual([
        expect.stringContaining(`"${isEncrypted ? id : 'payment:1'}" (payment:<id>)`),
      ]);
    });

    it.each([
      ['has succeeded', () => 'paid'],
      ['has failed', () => Promise.reject(new Error('declined'))],
    ])('has no key in its record once it %s', async (_, work) => {
      const { pay, claims, store } = await boot();
      await pay(work, 'anna@example.org');
      expect(claims[0]!.label.includes('anna')).toBe(!isEncrypted);
      expect((await store.read(claims[0]!.id, LEASE_MS))?.label).toMatch(/^payment:<id> #[\w-]{6}$/);
    });

    it('has no key in its record once it is resolved', async () => {
      const { calls, claims, store } = await crashAndRetry();
      await calls.resolve('payment:1', 'paid by hand');
      expect((await store.read(claims[0]!.id, LEASE_MS))?.label).toMatch(/^payment:<id> #[\w-]{6}$/);
    });

    it('reports no takeover if the retry of runOnce() stops', async () => {
      const [owner, next] = [await boot(), await boot()];
      await new Promise(
        (resolve) =>
          void owner.calls.runOnce('refund:1', {}, () => new Promise(resolve)).catch(() => undefined),
      );
      await owner.die();
      await expect(next.calls.runOnce('refund:1', {}, () => 'ran')).rejects.toMatchObject({ code: STOPPED });
      expect(warningsIn(jest.spyOn(Logger.prototype, 'warn'), 'CALL_TAKEN_OVER')).toEqual([]);
      expect(next.locks.runtime.inspector.localActivity().takeovers).toBeUndefined();
    });
  });
});

describeOn(SHARED, 'A stopped call on the command line', (start) => {
  const replicas = new Replicas(() => start().then(withLockTables));

  /** Runs the command that ends `line`, with its placeholders filled in. */
  function follow(line: string, ...more: string[]) {
    const command = /npx nestjs-distributed-lock (.*)/.exec(line)![1]!;
    const words = [...command.matchAll(/'([^']*)'|(\S+)/g)].map(([, text, word]) => text ?? word!);
    const filled = words.map((word) => ({ JSON: '"paid by hand"', '': 'asked the bank' })[word] ?? word);
    return cli(...filled, ...more);
  }
  function address() {
    const place = replicas.place.place!;
    return place.includes('://') ? place.replace('mariadb:', 'mysql:') : `sqlite:${place}`;
  }
  const cli = (...args: string[]) => runCommand(args, address());

  describe.each(WAYS)('%s', (_, idempotency, flags) => {
    const { boot, crash, crashAndRetry, logged } = scenes(replicas, idempotency);
    const listed = async (namespace = replicas.namespace) =>
      JSON.parse((await cli('calls', '--namespace', namespace, '--json', ...flags)).said).calls;

    describe.each([
      ['resolve', 'paid by hand'],
      ['forget', 'ran'],
    ])('is settled with %s', (action, result) => {
      async function settle(shown: string) {
        const command = shown.split('\n').find((line) => line.includes(`distributed-lock ${action} `))!;
        expect(await follow(command, ...flags)).toMatchObject({ code: 0, complained: '' });
        expect(await listed()).toEqual([]);
        return (await boot()).pay(() => 'ran');
      }

      it('by following the command in the log', async () => {
        await crashAndRetry({ address: address() });
        expect(await listed()).toMatchObject([{ key: 'payment:1', method: 'payment:<id>' }]);
        expect(await listed('other')).toEqual([]);
        const shown = await runSuggested(logged()[0]!);
        expect(shown).toEqual({ code: 0, said: expect.stringContaining('payment:1'), complained: '' });
        expect(await settle(shown.said)).toBe(result);
      });

      it('by its id, if nobody retried it', async () => {
        await crash();
        const calls = await listed();
        expect(calls).toMatchObject([{ key: flags.length > 0 ? '' : 'payment:1', method: 'payment:<id>' }]);
        const { said: table } = await cli('calls', '--namespace', replicas.namespace);
        expect(table).toContain(calls[0].key || calls[0].id);
        expect(table).toMatch(/^AGE.*\n\d+ m?s /);
        const { said } = await cli('show', calls[0].id, '--namespace', replicas.namespace);
        expect(said.includes('A look-up of its key must show this id')).toBe(flags.length > 0);
        const byKey = await cli('show', 'payment:1', '--namespace', replicas.namespace);
        expect(byKey.said).toContain(calls[0].id);
        expect(await settle(said)).toBe(result);
      });
    });
  });
});

async function withLockTables(records: RecordPlace): Promise<RecordPlace> {
  if (!/^(?:redis|mongodb):/.test(records.place!)) await createLockTables(databaseAt(records.place!));
  return records;
}

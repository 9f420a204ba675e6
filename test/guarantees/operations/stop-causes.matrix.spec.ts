// A stopped call says why it has stopped, and stays until it is settled.

import { hash } from 'node:crypto';
import { createRequire } from 'node:module';

import { Logger } from '@nestjs/common';
import {
  IdempotencyLeaseLostError,
  IdempotencyService,
  type IdempotencyStore,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { deferred } from '../../support/deferred.js';
import { TIMEOUT_MS } from '../../support/record-steps.js';
import { describeOnEachStore } from '../../support/stores.js';
import { outcomeOf, type ReplicaOptions, Replicas, STOPPED } from '../idempotency/crashing-replicas.js';

const { encryption } = createRequire(__filename)('./reversing-encryption.cjs');
const DAY_MS = 86_400_000;
const noteIdOf = (id: string) => hash('sha256', `stopped ${id}`, 'base64url');
const unknown = (message: string) => Object.assign(new Error(message), { outcome: 'unknown' });

describeOnEachStore('A stopped call', (start) => {
  const replicas = new Replicas(start);

  async function crash(options?: ReplicaOptions) {
    const owner = await replicas.boot(options);
    await owner.begin();
    await owner.die();
    return owner.claims.at(-1)!.id;
  }

  describe.each([
    ['without encryption', {}],
    ['with encryption', { encryption }],
  ])('%s', (_, idempotency) => {
    const isEncrypted = 'encryption' in idempotency;
    const boot = () => replicas.boot({ idempotency });
    const listed = async () => (await boot()).calls.unfinished();

    it('has the error and the locks of its attempt, also in its view', async () => {
      const { calls, locks, pay, loseLock, store } = await boot();
      await locks.withLock('batch:7', { ttlMs: DAY_MS }, () => pay(loseLock));
      const { id } = (await calls.unfinished())[0]!; // It waits for the note.
      const cause = { lastError: expect.stringMatching(/^LEASE_LOST: /), locks: ['batch:7', 'invoice:1'] };
      expect(await listed()).toMatchObject([cause]);
      expect(await (await boot()).calls.inspector.find({ key: 'payment:1' })).toMatchObject([cause]);
      expect(warningsIn(replicas.errors, 'CALL_STOPPED')).toEqual([
        expect.stringContaining('Cause: LEASE_LOST'),
      ]);

      const stored = JSON.stringify([
        await store.read(id, TIMEOUT_MS),
        await store.read(noteIdOf(id), TIMEOUT_MS),
      ]);
      expect(/LEASE_LOST|invoice:1|batch:7/.test(stored)).toBe(!isEncrypted);
    });

    it('gets its cause even if a retry has met it first', async () => {
      const [owner, next] = [await boot(), await boot()];
      await owner.pay(async () => {
        await owner.expire();
        expect(await next.pay(() => 'ran')).toBe(STOPPED);
        throw unknown('the bank has hung up');
      });
      await owner.calls.unfinished();
      expect(await next.calls.unfinished()).toMatchObject([{ lastError: 'Error: the bank has hung up' }]);
      expect(warningsIn(replicas.errors, 'CALL_STOPPED')).toHaveLength(1);
    });

    it('has the key of its own lock if it was killed, with encryption from its first retry on', async () => {
      await crash({ idempotency });
      expect((await listed())[0]!.locks).toEqual(isEncrypted ? undefined : ['invoice:1']);
      await (await boot()).pay(() => 'ran');
      expect(await listed()).toMatchObject([{ locks: ['invoice:1'], lastError: undefined }]);
    });

    it('does not have the cause of an earlier call with its key', async () => {
      const { calls, pay, store } = await boot();
      await pay(() => Promise.reject(unknown('the first call')));
      const { id } = (await calls.unfinished())[0]!;
      await store.forget(id, TIMEOUT_MS); // Its note stays.
      await crash({ idempotency });
      expect(await listed()).toMatchObject([{ lastError: undefined }]);
    });
  });

  describe('is retained', () => {
    async function daysOf(id: string) {
      const record = await (await replicas.boot()).store.read(id, TIMEOUT_MS);
      return Math.round(record!.expiresInMs / DAY_MS);
    }

    it('for a century, also after a retry, and its note for 30 days', async () => {
      const id = await crash();
      expect(await daysOf(id)).toBeGreaterThan(36_500);
      await (await replicas.boot()).pay(() => 'ran');
      expect(await daysOf(id)).toBeGreaterThan(36_500);
      expect(await daysOf(noteIdOf(id))).toBe(30);
    });

    it.each<[string, ReplicaOptions, number]>([
      ['its unknownRetentionMs', { call: { unknownRetentionMs: 30 * DAY_MS } }, 30],
      [
        'the unknownRetentionMs of the defaults',
        { idempotency: { defaults: { unknownRetentionMs: 7 * DAY_MS } } },
        7,
      ],
      ['30 days if its retry would run', { call: { onCrash: 'rerun' } }, 30],
    ])('for %s', async (_, options, days) => {
      expect(await daysOf(await crash(options))).toBe(days);
    });

    it.each([
      ['a century', undefined, 36_530],
      ['its unknownRetentionMs', 7 * DAY_MS, 7],
    ])('for %s once it has used up maxAttempts', async (_, unknownRetentionMs, days) => {
      const options = { call: { onCrash: 'rerun', maxAttempts: 2, unknownRetentionMs } } as const;
      await crash(options);
      const id = await crash(options);
      const { pay, calls } = await replicas.boot(options);
      expect(await pay(() => 'ran')).toBe(STOPPED);
      expect([await daysOf(id), await daysOf(noteIdOf(id))]).toEqual([days, Math.min(days, 30)]);
      await calls.resolve('payment:1', 'paid');
      expect(await daysOf(id)).toBe(1);
    });

    it('for a day once it is resolved in code', async () => {
      const id = await crash();
      await (await replicas.boot()).calls.resolve('payment:1', 'paid');
      expect(await daysOf(id)).toBe(1);
    });

    it('for at most 30 days once an operator has resolved it', async () => {
      const id = await crash();
      const { inspector } = (await replicas.boot()).calls;
      const { revision } = (await inspector.find({ key: id }))[0]!;
      await inspector.change({ key: id }, { action: 'resolve', result: '1', revision, reason: 'paid' });
      expect(await daysOf(id)).toBe(30);
    });
  });
});

describe('As time passes', () => {
  let clock: ManualClock;
  let store: IdempotencyStore;
  let calls: IdempotencyService;
  let warnings: jest.SpyInstance;

  beforeEach(() => {
    clock = new ManualClock(Date.now());
    store = memoryIdempotencyStore({ clock });
    calls = new IdempotencyService({ store, clock });
    jest.spyOn(Logger.prototype, 'error').mockImplementation();
    warnings = jest.spyOn(Logger.prototype, 'warn').mockImplementation().mockClear();
  });
  afterEach(() => calls.close({ graceMs: 0 }));

  it.each([
    ['by default', undefined],
    ['by the verdict of an onCrash function', () => 'reject' as const],
  ])('a call that has stopped %s does not run again after a year', async (_, onCrash) => {
    const pay = (work: () => unknown) => outcomeOf(calls.runOnce('payout:1', { onCrash }, work));
    await pay(() => Promise.reject(unknown('no answer')));
    expect(await pay(() => 'ran')).toBe(STOPPED);
    await clock.advance(365 * DAY_MS);
    expect(await pay(() => 'ran')).toBe(STOPPED);
    expect(await calls.unfinished()).toMatchObject([{ key: 'payout:1' }]);
  });

  it('a call that has used up maxAttempts is rejected and listed after a year, and leaves nothing once it is settled', async () => {
    const claims = jest.spyOn(store, 'claim');
    const pay = (work: () => unknown) =>
      outcomeOf(calls.runOnce('payout:1', { onCrash: 'rerun', maxAttempts: 1 }, work));
    await pay(() => Promise.reject(new IdempotencyLeaseLostError('lost', { reason: 'expired' })));
    expect(await pay(() => 'ran')).toBe(STOPPED);
    await clock.advance(365 * DAY_MS);
    const restarted = new IdempotencyService({ store, clock });
    const ofOtherApplication = new IdempotencyService({ store, clock, namespace: 'other' });
    expect(await restarted.unfinished()).toMatchObject([{ key: 'payout:1' }]);
    expect(await ofOtherApplication.unfinished()).toEqual([]);
    expect(await pay(() => 'ran')).toBe(STOPPED);

    await restarted.forget('payout:1');
    await Promise.all([restarted.close(), ofOtherApplication.close()]);
    const written = new Set(claims.mock.calls.map(([{ id }]) => id));
    const left = await Promise.all([...written].map((id) => store.read(id, TIMEOUT_MS)));
    expect(left.filter(Boolean)).toEqual([]);
  });

  it('a call that hangs is logged once and listed after five minutes, and is not counted as stopped', async () => {
    const reply = deferred();
    const running = calls.runOnce('mail:1', {}, () => reply.promise);
    const seen = async () => [await calls.unfinished(), warningsIn(warnings, 'CALL_OVERDUE')];
    await clock.advance(290_000);
    expect(await seen()).toEqual([[], []]);
    await clock.advance(600_000);
    expect(await seen()).toMatchObject([
      [{ key: 'mail:1', state: 'running', reason: undefined }],
      [expect.stringContaining('"mail:1"')],
    ]);
    expect((await calls.inspector.overdue()).count).toBe(0);
    reply.resolve();
    await running;
    expect(await calls.unfinished()).toEqual([]);
  });
});

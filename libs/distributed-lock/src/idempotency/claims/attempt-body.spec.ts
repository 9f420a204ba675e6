import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { warningsIn } from '../../../test/spied-warnings.js';
import { FencedOutError } from '../../core/index.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';

async function setUp() {
  const { clock, locks, store } = lockBench();
  const calls = new IdempotencyService({ store: memoryIdempotencyStore({ clock }), clock, locks });
  const warnings = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
  await store.tryAcquire({ key: 'busy', ownerId: 'another replica', ttlMs: 60_000 }, 1_000);
  const lock = (key: string) => locks.withLock(key, { waitMs: 0 }, () => key);
  return { locks, calls, warnings, lock };
}

afterEach(() => jest.restoreAllMocks());

describe('work that only delegates', () => {
  it('has an unknown outcome if a lock is busy after another call has run', async () => {
    const { calls, lock } = await setUp();
    const work = () => lock('free').then(() => lock('busy'));
    await expect(calls.runOnce('k', { onlyDelegates: true }, work)).rejects.toMatchObject({
      code: 'LOCK_TIMEOUT',
      outcome: 'unknown',
    });
    // No attempt has crashed, so the retry may run.
    expect(await calls.inspect('k')).toBeNull();
  });

  it('has not started if its first call has an invalid key, also after a read', async () => {
    const { calls } = await setUp();
    const work = () => settled().then(() => calls.runOnce('', {}, () => 'paid'));
    await expect(calls.runOnce('k', { onlyDelegates: true }, work)).rejects.toMatchObject({
      code: 'LOCK_KEY_INVALID',
      outcome: 'not-started',
    });
    expect(await calls.inspect('k')).toBeNull();
  });
});

describe('work that does not declare onlyDelegates', () => {
  it('has an unknown outcome, even if its only call did not start', async () => {
    const { calls, lock } = await setUp();
    await expect(calls.runOnce('k', {}, () => lock('busy'))).rejects.toMatchObject({
      code: 'LOCK_TIMEOUT',
      outcome: 'unknown',
    });
  });
});

describe('a warning', () => {
  it.each([
    ['busy', 1],
    ['free', 0],
  ])('of calls that outlast work with a %s lock is logged %i times', async (key, count) => {
    const { calls, warnings, lock } = await setUp();
    const ended = gate();
    let lateCalls!: Promise<unknown>;
    const work = () => {
      lateCalls = ended.passed.then(() => lock('mail')).then(() => lock('audit'));
      return lock(key);
    };
    await outcomeOf(calls.runOnce(`late:${key}`, { onlyDelegates: true }, work));
    ended.open();
    await lateCalls;
    expect(warningsIn(warnings, 'CALL_AFTER_NOT_STARTED')).toHaveLength(count);
  });

  it('is not logged for a call that outlasts work with a stale write, whose outcome is unknown', async () => {
    const { calls, warnings, lock } = await setUp();
    const ended = gate();
    let lateCall!: Promise<unknown>;
    const work = () => {
      lateCall = ended.passed.then(() => lock('mail'));
      throw new FencedOutError('stale write');
    };
    await expect(calls.runOnce('late:stale', {}, work)).rejects.toMatchObject({ outcome: 'unknown' });
    ended.open();
    await lateCall;
    expect(warningsIn(warnings, 'CALL_AFTER_NOT_STARTED')).toEqual([]);
  });
});

describe('after the grace period of a shutdown', () => {
  it('the work of a claimed call does not begin, and its record is freed', async () => {
    const { calls, locks } = await setUp();
    const paid: string[] = [];
    const around = (work: () => Promise<number>) => locks.runtime.lifecycle.drain(0).then(work);
    await expect(calls.runOnce('k', { around }, () => paid.push('k'))).rejects.toMatchObject({
      code: 'SHUTTING_DOWN',
      outcome: 'not-started',
    });
    expect([paid, await calls.inspect('k')]).toEqual([[], null]);
  });

  it('work that catches the rejection of a nested call does not complete its record', async () => {
    const { calls, locks, lock } = await setUp();
    const work = async () => {
      await locks.runtime.lifecycle.drain(0);
      return lock('free').catch(() => 'skipped');
    };
    await expect(calls.runOnce('k', {}, work)).rejects.toMatchObject({
      code: 'IDEMPOTENCY_LEASE_LOST',
      value: 'skipped',
    });
    expect(await calls.inspect('k')).toMatchObject({ state: 'lapsed' });
  });
});

// Code around the work, such as a lock or a timeout, may be slow, swallow an error, or return early.
import { type Attempt, LockService, memoryStore, type RunOnceOptions } from 'nestjs-distributed-lock';

import { deferred } from '../../support/deferred.js';
import { UNFINISHED } from './steps/one-call.js';
import { told } from './steps/provider.js';
import { timedCall } from './steps/timed-call.js';
import { collectWarnings } from './steps/warnings.js';

collectWarnings();

const LEASE_MS = 30_000;

function setUp() {
  const call = timedCall({ defaults: { leaseMs: LEASE_MS } });
  const runWith = (options: RunOnceOptions<unknown>, work: (attempt: Attempt) => unknown) =>
    told(call.service.runOnce(call.key, { waitMs: 0, ...options }, work));
  return { ...call, runWith };
}

it('the work does not start if its record has expired while a wrapper was waiting', async () => {
  const { runWith, clock, ledger } = setUp();
  const around = (work: () => Promise<unknown>) => (clock.block(2 * LEASE_MS), work());

  const outcome = await runWith({ around }, () => ledger.push('paid'));

  expect([outcome, ledger]).toEqual(['IDEMPOTENCY_LEASE_LOST', []]);
});

it('a call does not complete if a wrapper swallows the error of a step with an unknown outcome', async () => {
  const { runWith, charge, provider } = setUp();
  const around = (work: () => Promise<unknown>) => work().catch(() => 'fallback');
  provider.faults.push('lost');

  expect([await runWith({ around }, charge), await runWith({ around }, charge)]).toEqual([UNFINISHED, 'ok']);
  expect(provider.charges).toEqual([{ card: 'visa' }]);
});

it('no step is sent after a timeout has completed the call with its fallback', async () => {
  const { runWith, charge, sleep, clock, provider } = setUp();
  const around = (work: () => Promise<unknown>) => Promise.race([work(), sleep(100).then(() => 'fallback')]);

  const late = deferred();
  const steps: Promise<string>[] = [];

  const call = runWith({ around }, (attempt) => {
    steps.push(told(late.promise.then(() => charge(attempt))));
    return steps[0];
  });
  await clock.advance(1_000);
  expect(await call).toBe('ok');
  late.resolve();

  expect([await steps[0], provider.keys]).toEqual(['IDEMPOTENCY_LEASE_LOST', []]);
});

it('a record is not renewed for ever if finalErrors throws', async () => {
  const { runWith, clock } = setUp();
  const describe = () => {
    throw new Error('no description');
  };
  const finalErrors = { describe, revive: () => undefined };

  await runWith({ finalErrors }, () => Promise.reject(new Error('declined')));
  await clock.advance(2 * LEASE_MS);

  expect(await runWith({ onCrash: 'rerun' }, () => 'paid')).toBe('ok');
});

it('without onlyDelegates, a busy lock does not prove that nothing has run before it', async () => {
  const { service, key, clock } = setUp();
  const locks = new LockService({ stores: { default: memoryStore({ clock }) }, clock });
  await locks.acquire('invoice:1');
  const lockInvoice = () => locks.withLock('invoice:1', { waitMs: 0 }, () => 'paid');

  const call = service.runOnce(key, {}, () => lockInvoice());
  await Promise.all([told(call), clock.advance(5_000)]);

  await expect(call).rejects.toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'unknown' });
});

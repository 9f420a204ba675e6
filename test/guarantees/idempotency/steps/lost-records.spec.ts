// A retry after the record has expired looks like a first attempt. Only its first write finds the unfinished call.
import type { Attempt } from 'nestjs-distributed-lock';

import { deferred } from '../../../support/deferred.js';
import { dropRequest } from './faulty-store.js';
import { RULES, UNFINISHED } from './one-call.js';
import { failing, told } from './provider.js';
import { timedCall } from './timed-call.js';
import { collectWarnings } from './warnings.js';

collectWarnings();

const HOUR_MS = 3_600_000;
type Call = ReturnType<typeof timedCall>;

/** Fails a call after `work`, and lets its record expire. */
async function expiredAfter(work: (call: Call, attempt: Attempt) => Promise<unknown>) {
  const call = timedCall({ defaults: { retentionMs: HOUR_MS, unknownRetentionMs: HOUR_MS } });
  await call.run((attempt) => work(call, attempt).then(failing()));
  call.clock.block(2 * HOUR_MS);
  expect(await call.service.inspect(call.key)).toBeNull();
  return call;
}

describe('a retry of a call that has committed a transaction', () => {
  const reserved = () => expiredAfter(({ write }, attempt) => write(attempt, 'reserve'));

  it('replays that transaction', async () => {
    const { run, write, ledger } = await reserved();
    expect([await run((attempt) => write(attempt, 'reserve')), ledger]).toEqual(['ok', ['reserve']]);
  });

  it('does nothing in its place while the markers cannot be read', async () => {
    const { run, write, charge, database, provider } = await reserved();
    jest.spyOn(database, 'findAndKeep').mockRejectedValueOnce(new Error('connection terminated'));
    const pay = (attempt: Attempt) =>
      write(attempt, 'reserve').catch(() => charge(attempt, 'refund', 'refund'));
    expect([await run(pay), provider.keys]).toEqual([UNFINISHED, []]);
  });

  it('sends no new step in front of that transaction', async () => {
    const { run, charge, provider } = await reserved();
    expect([await run((attempt) => charge(attempt)), provider.keys]).toEqual([UNFINISHED, []]);
  });

  it.each([
    ['the same', 'first'],
    ['other', 'second'],
  ])('with %s arguments does not forget it if a parallel write fails', async (_, fingerprint) => {
    const { run, service, key, write, charge, puts, database, ledger, clock } = await reserved();
    const writing = deferred();
    async function slowly(send: () => Promise<unknown>) {
      writing.resolve();
      for (let turn = 0; turn < 5; turn += 1) await clock.advance(0);
      return send();
    }
    puts.push(slowly, dropRequest);
    const outage = jest.spyOn(database, 'findAndKeep').mockRejectedValue(new Error('connection terminated'));
    const pay = (attempt: Attempt) =>
      Promise.all([charge(attempt), writing.promise.then(() => write(attempt, 'reserve'))]);
    await told(service.runOnce(key, { fingerprint }, pay));
    outage.mockRestore();
    expect([await run(pay), ledger]).toEqual(['ok', ['reserve']]);
  });
});

it('a step that waits for the time of the store is replayed, if a parallel step finds it done meanwhile', async () => {
  const pay = ({ charge, provider }: Call, attempt: Attempt) =>
    Promise.all([
      charge(attempt),
      attempt.step('fee', { card: 'fee' }, provider.charge, { onUnknown: provider.lookUp }),
    ]);
  const call = await expiredAfter(pay);
  jest
    .spyOn(call.records.journal!, 'now')
    .mockImplementation(() => call.sleep(100).then(() => call.clock.wallMs()));
  expect([await call.run((attempt) => pay(call, attempt)), call.provider.keys.length]).toEqual(['ok', 2]);
});

it('a step that cannot get the time of the store stays done, if a parallel step finds it done meanwhile', async () => {
  const pay = ({ charge, provider }: Call, attempt: Attempt) =>
    Promise.all([
      charge(attempt),
      attempt.step('fee', { card: 'fee' }, provider.charge, { onUnknown: provider.lookUp }),
    ]);
  const call = await expiredAfter(pay);
  const retry = () => call.run((attempt) => pay(call, attempt));
  jest
    .spyOn(call.records.journal!, 'now')
    .mockImplementationOnce(() => call.sleep(100).then(() => Promise.reject(new Error('connection lost'))));
  expect([await retry(), await retry(), call.provider.keys.length]).toEqual(['STORE_UNAVAILABLE', 'ok', 2]);
});

it('a rerun that has skipped a step keeps the error that has stopped it first', async () => {
  const charge = ({ step }: Attempt) => step('charge', {}, () => ({ refund: () => 'refunded' }), RULES);
  const { service, key, database, sleep, clock } = await expiredAfter((call, attempt) =>
    charge(attempt).then(() => call.charge(attempt, 'fee', 'fee')),
  );
  jest.spyOn(database, 'findAndKeep').mockImplementation(() => sleep(200).then(() => []));
  const call = service.runOnce(key, { fingerprint: 'first' }, async (attempt) => {
    const copy = await charge(attempt);
    void told(sleep(100).then(() => copy.refund()));
  });
  await Promise.all([told(call), clock.advance(1_000)]);
  await expect(call).rejects.toThrow('only the data of the result of its step "charge" is stored');
});

it('the markers do not expire if a later call has taken the entry over before it was closed', async () => {
  const { run, write, charge, database, clock, puts, provider } = timedCall({
    defaults: { retentionMs: 1_000 },
  });
  const expired: string[] = [];
  jest.spyOn(database, 'expire').mockImplementation(async (ids) => void expired.push(...ids));
  const closing = deferred();
  await run(async (attempt) => {
    await write(attempt, 'reserve');
    puts.push((send) => closing.promise.then(send));
  });
  clock.block(2_000);
  provider.faults.push('timeout');
  expect(await run((attempt) => write(attempt, 'reserve').then(() => charge(attempt)))).toBe(UNFINISHED);
  closing.resolve();
  await clock.advance(0);
  expect(expired).toEqual([]);
});

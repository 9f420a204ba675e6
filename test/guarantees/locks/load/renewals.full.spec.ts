// While a server responds, none of the library's own queues may delay a renewal past its lease. That holds until
// the result of a call is stored.
import { setTimeout as sleep } from 'node:timers/promises';

import { Injectable } from '@nestjs/common';
import {
  CurrentAttempt,
  currentLease,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  type Attempt,
  type Lease,
} from 'nestjs-distributed-lock';

import { AttemptBody, contextChain } from '../../../../libs/distributed-lock/test/step-internals.js';
import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { inRotation } from '../../../support/rotation.js';
import { describeWithServers } from '../../../support/servers/index.js';
import { boot, countOutcomes, logLongestPause, outcomeOf } from './application.js';
import { lightStores, otherStores, postgres } from './slow-stores.js';

const DUPLICATES = 300;
const JOURNAL_READERS = 300;
const DELAY_MS = 100;
const SLOW_SECONDS = 20;
const ARRIVALS_PER_SECOND = 40;
const WAVE = 50;
/** Each round has calls of every kind, from all parts of the backlog. */
const RETRY_ROUNDS = 11;
/** The record's lease is as short as the lock's default, so both end while the store is slow. */
const RECORD = { leaseMs: 15_000, waitMs: 250_000 };
/** No SQL batch takes a result of this size. Storing all of them lasts longer than a lease. */
const LARGE_RESULT = 'x'.repeat(20_000);
const resultOf = (id: number) => (id % 4 === 0 ? LARGE_RESULT : 'booked');
const hasStep = (id: number) => id % 10 === 5;

interface OwnedRecord {
  id: string;
  ownerId: string;
  signal: AbortSignal;
}

@Injectable()
class Loans {
  readonly open = new Map<
    number,
    { record: OwnedRecord; lease: Lease | undefined; end: ReturnType<typeof deferred> }
  >();
  reruns = 0;
  /** True once every call has had its first run. */
  expectsReplays = false;

  @Idempotent('instalment:<id>', RECORD)
  @Locked('loan:<id>', { maxHoldMs: 300_000 })
  book(id: number) {
    return this.work(id);
  }

  /** Only its record keeps a duplicate from running. */
  @Idempotent('mail:<id>', RECORD)
  mail(id: number) {
    return this.work(id);
  }

  @Idempotent('fee:<id>', RECORD)
  @Locked('fees:<id>')
  charge(id: number) {
    return Promise.resolve(id);
  }

  protected async work(id: number) {
    if (this.expectsReplays || this.open.has(id)) return void (this.reruns += 1);
    // A parameter for the attempt would declare steps, which are rejected on Redis.
    const body = contextChain.parts.find((part) => part instanceof AttemptBody);
    const record = body?.attempt as unknown as OwnedRecord;
    const call = { record, lease: currentLease(), end: deferred() };
    this.open.set(id, call);
    await call.end.promise;
    return resultOf(id);
  }
}

@Injectable()
class LoansWithSteps extends Loans {
  @Idempotent('payout:<id>', RECORD)
  @Locked('loan:<id>', { maxHoldMs: 300_000 })
  async payOut(id: number, @CurrentAttempt() attempt?: Attempt) {
    await this.work(id);
    return attempt!.step('transfer', id, resultOf, { onUnknown: 'reject' });
  }
}

const range = (length: number, from = 0) => Array.from({ length }, (_, i) => from + i);

for (const { title, kind, start, hasSteps = false, openCalls = 2_000 } of [
  postgres,
  ...inRotation(lightStores),
  ...inRotation(otherStores, 0),
])
  describeWithServers([kind], `a replica under load, on slow ${title}`, () => {
    const opened = new Opened();
    logLongestPause();
    const lockedCalls = Number(process.env['OPEN_CALLS'] ?? openCalls);
    /** Three calls that are renewed in different batches. */
    const fewCalls = (offset: number) => range(3).map((i) => Math.floor((lockedCalls * i) / 3) + offset);

    it('keeps the locks and records of all healthy calls, until their results are stored', async () => {
      const { options, directOptions, proxies, block } = await start(opened);
      const Service = hasSteps ? LoansWithSteps : Loans;
      const { app, service: loans, outages } = await boot<Loans>(opened, Service, options);
      const other = directOptions ? (await boot<Loans>(opened, Service, directOptions)).service : loans;
      const records = app.get(IdempotencyService).store;
      const locks = app.get(LockService).runtime.storeNamed(undefined);
      const ids = range(lockedCalls + WAVE);
      const callOn = (replica: Loans, id: number) => {
        const locked = () =>
          replica instanceof LoansWithSteps && hasStep(id) ? replica.payOut(id) : replica.book(id);
        const result = id < lockedCalls ? locked() : replica.mail(id);
        return outcomeOf(
          result.then((value) => value === resultOf(id) || Promise.reject(new Error('wrong result'))),
        );
      };
      const call = (id: number) => callOn(loans, id);
      const open = (id: number) => loans.open.get(id)!;

      const calls: Promise<string>[] = [];
      while (calls.length < ids.length) {
        calls.push(...range(WAVE, calls.length).map(call));
        const begun = until('the calls have begun', () => loans.open.size === calls.length);
        expect(await Promise.race([begun, ...calls.slice(-WAVE)])).toBeUndefined();
      }
      const [blocked, lostRecords, lostLocks] = [block ? fewCalls(1) : [], fewCalls(2), fewCalls(3)];
      const healthy = ids.filter((id) => ![...blocked, ...lostRecords, ...lostLocks].includes(id));
      for (const { record } of lostRecords.map(open))
        await records.settle(record.id, record.ownerId, { kind: 'abandoned', keepMs: 60_000 }, 5_000);
      for (const { lease } of lostLocks.map(open))
        await locks.release({ key: lease!.qualifiedKey, ownerId: lease!.ownerId, keepForMs: 0 }, 5_000);
      const unblock = await block?.(blocked.map((id) => open(id).record.id));

      for (const proxy of proxies) proxy.delayReplies(DELAY_MS);
      const duplicates = healthy.slice(-DUPLICATES).map(call);
      let isSlow = true;
      const readers = range(JOURNAL_READERS).map(async (id) => {
        // They ask for more than the store can serve, so some time out.
        while (isSlow)
          await Promise.all([outcomeOf(records.journal!.get('load', `${id}`, 5_000)), sleep(2_000)]);
      });
      const arrivals: Promise<string>[] = [];
      for (let second = 0; second < SLOW_SECONDS; second += 1) {
        arrivals.push(
          ...range(ARRIVALS_PER_SECOND, arrivals.length).map((id) => outcomeOf(loans.charge(id))),
        );
        await sleep(1_000);
      }
      isSlow = false;
      for (const proxy of proxies) proxy.delayReplies(0);
      await Promise.all([unblock?.(), ...readers, ...arrivals]);

      const lossesOf = (some: number[]) => ({
        locks: some.filter((id) => open(id).lease?.signal.aborted).length,
        records: some.filter((id) => open(id).record.signal.aborted).length,
      });
      const losses = {
        healthy: lossesOf(healthy),
        provoked: { locks: lossesOf(lostLocks).locks, records: lossesOf(lostRecords).records },
      };
      // From here on, callers return before their results are confirmed, which is logged.
      const outagesWhileOpen = [...outages];

      for (const proxy of proxies) proxy.delayReplies(DELAY_MS);
      for (const id of ids) open(id).end.resolve();
      await Promise.all([...calls, sleep(RECORD.leaseMs)]);
      other.expectsReplays = true;
      // The first retries meet the backlog. The test need not wait for the rest of it at that speed.
      const recovery = sleep(2_000).then(() => proxies.forEach((proxy) => proxy.delayReplies(0)));
      const retries: Promise<string>[] = [];
      for (const round of range(RETRY_ROUNDS)) {
        retries.push(...healthy.filter((id) => id % RETRY_ROUNDS === round).map((id) => callOn(other, id)));
        await Promise.all(retries);
      }
      await recovery;
      const newCall = await outcomeOf(loans.charge(arrivals.length));

      expect({
        losses,
        calls: await countOutcomes(healthy.map((id) => calls[id]!)),
        duplicates: await countOutcomes(duplicates),
        arrivals: await countOutcomes(arrivals),
        retries: await countOutcomes(retries),
        newCall,
        reruns: loans.reruns + other.reruns,
        outages: outagesWhileOpen,
      }).toEqual({
        losses: { healthy: { locks: 0, records: 0 }, provoked: { locks: 3, records: 3 } },
        calls: { ok: healthy.length },
        duplicates: { ok: duplicates.length },
        arrivals: { ok: SLOW_SECONDS * ARRIVALS_PER_SECOND },
        retries: { ok: healthy.length },
        newCall: 'ok',
        reruns: 0,
        outages: [],
      });
    });
  });

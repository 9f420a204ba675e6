// Conformance cases for claiming a record: exclusion, takeover, attempts and fingerprints. They are part of
// `idempotencyStoreConformance`.

import assert from 'node:assert/strict';

import type { IdempotencyConformanceCase } from './conformance-case.js';
import {
  abandoned,
  sendClaim,
  assertDone,
  claimOn,
  done,
  freed,
  lapsed,
  LONG_MS,
  newId,
  pause,
  read,
  settle,
  SHORT_LEASE_MS,
  SLACK_MS,
  stateOf,
  take,
  takeWithin,
  withStores,
} from './actions.js';

export const claimCases: readonly IdempotencyConformanceCase[] = [
  {
    name: 'gives a fresh record to exactly one of 50 concurrent claims, and a retry delay to the others',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const id = newId();
        const stores = Array.from({ length: 50 }, (_, i) => (i % 2 ? one : other));
        const sentAtMs = performance.now();
        const responses = await Promise.all(stores.map((store) => sendClaim(store, claimOn(id))));
        // A server may read its clock when a claim arrives, as MongoDB does, and then let a later claim win.
        const longestMs = LONG_MS + Math.ceil(performance.now() - sentAtMs);
        const [first, ...more] = responses.filter(({ kind }) => kind === 'claimed');
        assert.equal(more.length, 0);
        assert.deepEqual({ ...first, fence: 0 }, { kind: 'claimed', fence: 0, attempt: 1, takenOver: false });
        for (const response of responses) {
          if (response === first) continue;
          assert.equal(response.kind, 'running');
          const { retryAfterMs } = response;
          assert.ok(
            retryAfterMs !== null && retryAfterMs > LONG_MS / 2 && retryAfterMs <= longestMs,
            String(retryAfterMs),
          );
        }
      }),
  },
  {
    name: 'gives a lapsed record to exactly one of 50 concurrent claims, with a higher fence',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const claim = claimOn(newId());
        const { fence } = await take(one, claim);
        await settle(one, claim, lapsed(true));
        const stores = Array.from({ length: 50 }, (_, i) => (i % 2 ? one : other));
        const responses = await Promise.all(stores.map((store) => sendClaim(store, claimOn(claim.id))));
        const [second, ...more] = responses.filter(({ kind }) => kind === 'claimed');
        assert.equal(more.length, 0);
        assert.ok(second?.kind === 'claimed' && second.fence > fence);
        assert.deepEqual({ ...second, fence: 0 }, { kind: 'claimed', fence: 0, attempt: 2, takenOver: true });
      }),
  },
  {
    name: 'responds equally to a claim that is sent twice, also when it took over, and counts its lease anew',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const claim = claimOn(newId(), { leaseMs: LONG_MS / 4 });
        const first = await take(one, claim);
        assert.deepEqual(await take(other, { ...claim, leaseMs: LONG_MS }), first);
        const busy = await sendClaim(one, claimOn(claim.id));
        assert.ok(busy.kind === 'running' && (busy.retryAfterMs ?? 0) > LONG_MS / 2);
        await settle(one, claim, lapsed(true));
        const successor = claimOn(claim.id);
        const second = await take(one, successor);
        assert.deepEqual(await take(one, successor), second);
        assert.equal(second.takenOver, true);
      }),
  },
  {
    name: 'admits no owner before the lease has expired, and one soon after',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const claim = claimOn(newId(), { leaseMs: SHORT_LEASE_MS });
        const sentAtMs = performance.now();
        const { fence } = await take(one, claim);
        const next = await takeWithin(other, claimOn(claim.id), SHORT_LEASE_MS + SLACK_MS);
        assert.ok(performance.now() - sentAtMs >= SHORT_LEASE_MS, 'it came too early');
        assert.ok(next.fence > fence && next.takenOver && next.attempt === 2);
      }),
  },
  {
    name: 'keeps a lapsed record for as long as asked, and no longer',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const retained = claimOn(newId(), { leaseMs: 50, keepMs: LONG_MS });
        const brief = claimOn(newId(), { leaseMs: 50, keepMs: 50 });
        await take(one, retained);
        await take(one, brief);
        await pause(250);
        assert.equal(await stateOf(other, retained.id), 'lapsed');
        assert.equal(await read(other, brief.id), null);
        assert.equal((await take(other, claimOn(brief.id))).takenOver, false);
      }),
  },
  {
    name: 'abandons a lapsed record that may not be taken over, permanently and for all callers',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const claim = claimOn(newId());
        await take(one, claim);
        await settle(one, claim, lapsed(true));
        assert.deepEqual(await sendClaim(other, claimOn(claim.id, { takeOver: false })), {
          kind: 'abandoned',
        });
        assert.deepEqual(await sendClaim(one, claimOn(claim.id)), { kind: 'abandoned' });
        assert.equal(await stateOf(one, claim.id), 'abandoned');
      }),
  },
  {
    name: 'abandons a lapsed record that has begun as often as it may',
    run: (harness) =>
      withStores(harness, async (one) => {
        const id = newId();
        for (let attempt = 1; attempt <= 3; attempt += 1) {
          const claim = claimOn(id, { maxAttempts: 3 });
          assert.equal((await take(one, claim)).attempt, attempt);
          await settle(one, claim, lapsed(true));
        }
        assert.deepEqual(await sendClaim(one, claimOn(id, { maxAttempts: 3 })), { kind: 'abandoned' });
      }),
  },
  {
    name: 'rejects another fingerprint while a record is running or done',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const claim = claimOn(newId());
        const mismatched = (): Promise<unknown> =>
          sendClaim(other, claimOn(claim.id, { fingerprint: '1:other' }));
        await take(one, claim);
        assert.deepEqual(await mismatched(), { kind: 'mismatch' });
        await settle(one, claim, done('1'));
        assert.deepEqual(await mismatched(), { kind: 'mismatch' });
        await assertDone(one, claim.id, '1');
      }),
  },
  {
    name: 'gives a lapsed record to a claim with another fingerprint as well, and reports that in every response to it',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const changed = { kind: 'claimed', fence: 0, attempt: 2, takenOver: true, changedRequest: true };
        const [givenUp, crashed] = [claimOn(newId()), claimOn(newId(), { leaseMs: 50 })];
        await take(one, givenUp);
        await settle(one, givenUp, lapsed(true));
        await take(one, crashed);
        await pause(150);
        for (const { id } of [givenUp, crashed]) {
          const mismatched = claimOn(id, { fingerprint: '1:other' });
          for (const store of [other, one])
            assert.deepEqual({ ...(await take(store, mismatched)), fence: 0 }, changed);
          assert.equal((await read(one, id))?.fingerprint, '1:other');
          assert.deepEqual(await sendClaim(one, claimOn(id)), { kind: 'mismatch' });
          await settle(one, mismatched, lapsed(true));
          const same = await take(one, claimOn(id, { fingerprint: '1:other' }));
          assert.deepEqual({ ...same, fence: 0 }, { kind: 'claimed', fence: 0, attempt: 3, takenOver: true });
        }
      }),
  },
  {
    name: 'says of an abandoned record that it is abandoned, whatever the fingerprint',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const [settled, rejected] = [claimOn(newId()), claimOn(newId())];
        await take(one, settled);
        await settle(one, settled, abandoned);
        await take(one, rejected);
        await settle(one, rejected, lapsed(true));
        for (const { id } of [settled, rejected]) {
          const mismatched = claimOn(id, { fingerprint: '1:other', takeOver: false });
          assert.deepEqual(await sendClaim(other, mismatched), { kind: 'abandoned' });
          assert.equal((await read(one, id))?.fingerprint, '1:same');
        }
      }),
  },
  {
    name: 'compares fingerprints as a whole, whatever they are made of',
    run: (harness) =>
      withStores(harness, async (one) => {
        const fingerprints = ['1:a', '1:a b', '1:a b ', '1:a%20b', '1:%', '1:"', "1:'", '1:a\nb'];
        for (const fingerprint of fingerprints) {
          const claim = claimOn(newId(), { fingerprint });
          await take(one, claim);
          await settle(one, claim, done('1'));
          for (const other of fingerprints) {
            const { kind } = await sendClaim(one, claimOn(claim.id, { fingerprint: other }));
            assert.equal(kind, other === fingerprint ? 'done' : 'mismatch', `${fingerprint} and ${other}`);
          }
          assert.equal((await read(one, claim.id))?.fingerprint, fingerprint);
        }
      }),
  },
  {
    name: 'takes fingerprints of another algorithm, or none, for the same request',
    run: (harness) =>
      withStores(harness, async (one) => {
        const claim = claimOn(newId());
        await take(one, claim);
        await settle(one, claim, done('1'));
        for (const fingerprint of ['', '2:other', '1:same']) {
          assert.equal((await sendClaim(one, claimOn(claim.id, { fingerprint }))).kind, 'done');
        }
      }),
  },
  {
    name: 'begins anew after a record was freed, with any fingerprint, and counts only the attempts that count',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const id = newId();
        const counts = [true, true, false, true];
        const attempts: number[] = [];
        const fences: number[] = [];
        for (const [i, countsAttempt] of counts.entries()) {
          const claim = claimOn(id, { fingerprint: `1:${i}` });
          const { attempt, fence, takenOver } = await take(one, claim);
          assert.equal(takenOver, false);
          attempts.push(attempt);
          fences.push(fence);
          await settle(one, claim, freed(countsAttempt));
          assert.equal(await stateOf(other, id), 'absent');
        }
        assert.deepEqual(attempts, [1, 2, 3, 3]);
        assert.deepEqual(
          fences,
          [...fences].sort((a, b) => a - b),
        );
      }),
  },
  {
    name: 'remembers that an attempt has crashed, although the next one was freed',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const crashed = claimOn(newId());
        await take(one, crashed);
        await settle(one, crashed, lapsed(true));
        for (const countsAttempt of [false, true]) {
          const next = claimOn(crashed.id);
          assert.equal((await take(other, next)).takenOver, true);
          assert.equal(await settle(other, next, freed(countsAttempt)), 'settled');
          assert.equal(await stateOf(one, crashed.id), 'lapsed');
        }
        const { attempt, takenOver } = await take(one, claimOn(crashed.id));
        assert.deepEqual({ attempt, takenOver }, { attempt: 3, takenOver: true });
      }),
  },
  {
    name: 'forgets a first attempt that does not count',
    run: (harness) =>
      withStores(harness, async (one, other) => {
        const claim = claimOn(newId());
        await take(one, claim);
        assert.equal(await settle(one, claim, freed(false)), 'settled');
        assert.equal(await read(other, claim.id), null);
        assert.equal((await take(other, claimOn(claim.id))).attempt, 1);
      }),
  },
  {
    name: 'distinguishes ids that differ in case only',
    run: (harness) =>
      withStores(harness, async (one) => {
        const id = `aB${newId().slice(2)}`;
        const swapped = `Ab${id.slice(2)}`;
        const claim = claimOn(id);
        await take(one, claim);
        await settle(one, claim, done('"lower"'));
        await take(one, claimOn(swapped));
        await assertDone(one, id, '"lower"');
      }),
  },
];

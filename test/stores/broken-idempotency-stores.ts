import { memoryIdempotencyStore, type IdempotencyStore, type RecordClaim } from 'nestjs-distributed-lock';
import type { IdempotencyStoreHarness } from 'nestjs-distributed-lock/testing';

import { bareStore } from '../support/bare-store.js';

/** A store with one fault, and the case of the contract that has to notice it. */
export interface BrokenStore {
  readonly fault: string;
  readonly caughtBy: string;
  spoil(honest: IdempotencyStore): Partial<IdempotencyStore>;
}

/** Connections to one store in memory, with a fault between them and the store. */
export function spoiltHarness(spoil: BrokenStore['spoil'] = () => ({})): IdempotencyStoreHarness {
  const honest = bareStore(memoryIdempotencyStore());
  const spoilt = { ...honest, ...spoil(honest) };
  return { connect: () => Promise.resolve(spoilt), purgesItself: false, lacks: ['journal'] };
}

const LISTEN_MS = 1_000;

/** A store that modifies every claim before it is applied. */
function withClaims(change: (claim: RecordClaim) => Partial<RecordClaim>): BrokenStore['spoil'] {
  return (honest) => ({ claim: (claim) => honest.claim({ ...claim, ...change(claim) }, LISTEN_MS) });
}

/** Who owns which record, as far as this side of the store knows. */
function owners(
  honest: IdempotencyStore,
): Pick<IdempotencyStore, 'claim'> & { of(id: string, other: string): string } {
  const known = new Map<string, string>();
  return {
    of: (id, other) => known.get(id) ?? other,
    claim: async (claim) => {
      const response = await honest.claim(claim, LISTEN_MS);
      if (response.kind === 'claimed') known.set(claim.id, claim.ownerId);
      return response;
    },
  };
}

export const brokenStores: readonly BrokenStore[] = [
  {
    fault: 'lets any owner settle a record, as stores do that check only the key',
    caughtBy: 'lets only the owner renew or settle',
    spoil(honest) {
      const { claim, of } = owners(honest);
      return {
        claim,
        settle: (id, ownerId, ending) => honest.settle(id, of(id, ownerId), ending, LISTEN_MS),
      };
    },
  },
  {
    fault: 'lets a former owner complete the record of its successor',
    caughtBy: 'lets a former owner change nothing once another has taken over',
    spoil(honest) {
      const { claim, of } = owners(honest);
      const former = new Set<string>();
      return {
        claim: async (wanted, timeoutMs) => {
          const owner = of(wanted.id, '');
          const response = await claim(wanted, timeoutMs);
          if (response.kind === 'claimed') former.add(owner);
          return response;
        },
        settle: (id, ownerId, ending) =>
          honest.settle(id, former.has(ownerId) ? of(id, ownerId) : ownerId, ending, LISTEN_MS),
      };
    },
  },
  {
    fault: 'lets any owner renew a record',
    caughtBy: 'lets only the owner renew or settle',
    spoil(honest) {
      const { claim, of } = owners(honest);
      const renew: IdempotencyStore['renew'] = (renewal) =>
        honest.renew({ ...renewal, ownerId: of(renewal.id, renewal.ownerId) }, LISTEN_MS);
      return { claim, renew };
    },
  },
  {
    fault: 'looks first and claims later, so that two may find a record free',
    caughtBy: 'gives a fresh record to exactly one of 50 concurrent claims, and a retry delay to the others',
    spoil: (honest) => ({
      claim: async (claim) => {
        const found = await honest.read(claim.id, LISTEN_MS);
        await new Promise((resolve) => setImmediate(resolve));
        if (found) return honest.claim(claim, LISTEN_MS);
        await honest.claim(claim, LISTEN_MS);
        return { kind: 'claimed', fence: Date.now() * 1_000, attempt: 1, takenOver: false };
      },
    }),
  },
  {
    fault: 'gives a lapsed record to every claimant',
    caughtBy: 'gives a lapsed record to exactly one of 50 concurrent claims, with a higher fence',
    spoil: (honest) => ({
      claim: async (claim) => {
        const found = await honest.read(claim.id, LISTEN_MS);
        await new Promise((resolve) => setImmediate(resolve));
        const response = await honest.claim(claim, LISTEN_MS);
        if (found?.state !== 'lapsed' || response.kind !== 'running') return response;
        return { kind: 'claimed', fence: found.fence + 1, attempt: found.attempt + 1, takenOver: true };
      },
    }),
  },
  {
    fault: 'counts fences from one for each record',
    caughtBy: 'forgets any record but a running one, and never lets the fence of its successor fall',
    spoil: (honest) => ({
      claim: async (claim) => {
        const response = await honest.claim(claim, LISTEN_MS);
        return response.kind === 'claimed' ? { ...response, fence: response.attempt } : response;
      },
    }),
  },
  {
    fault: 'keeps the fence when a record is taken over',
    caughtBy: 'admits no owner before the lease has expired, and one soon after',
    spoil(honest) {
      const fences = new Map<string, number>();
      return {
        claim: async (claim) => {
          const response = await honest.claim(claim, LISTEN_MS);
          if (response.kind !== 'claimed') return response;
          const fence = fences.get(claim.id) ?? response.fence;
          fences.set(claim.id, fence);
          return { ...response, fence };
        },
      };
    },
  },
  {
    fault: 'never lets a lease end before the record does, so that a crash blocks its key for a day',
    caughtBy: 'admits no owner before the lease has expired, and one soon after',
    spoil: withClaims(({ leaseMs, keepMs }) => ({ leaseMs: leaseMs + keepMs })),
  },
  {
    fault: 'deletes a record with its lease, and so forgets that an attempt had started',
    caughtBy: 'keeps a lapsed record for as long as asked, and no longer',
    spoil: withClaims(() => ({ keepMs: 0 })),
  },
  {
    fault: 'reruns a crashed call even if the claim forbids it',
    caughtBy: 'abandons a lapsed record that may not be taken over, permanently and for all callers',
    spoil: withClaims(() => ({ takeOver: true })),
  },
  {
    fault: 'runs a crashed call again for ever',
    caughtBy: 'abandons a lapsed record that has begun as often as it may',
    spoil: withClaims(() => ({ maxAttempts: 1_000 })),
  },
  {
    fault: 'does not compare fingerprints',
    caughtBy: 'rejects another fingerprint while a record is running or done',
    spoil: withClaims(() => ({ fingerprint: '' })),
  },
  {
    fault: 'reports a different request as running instead of rejecting it',
    caughtBy: 'rejects another fingerprint while a record is running or done',
    spoil: (honest) => ({
      claim: async (claim) => {
        const response = await honest.claim(claim, LISTEN_MS);
        const found = await honest.read(claim.id, LISTEN_MS);
        return response.kind === 'mismatch' && found?.state === 'running'
          ? { kind: 'running', retryAfterMs: 1 }
          : response;
      },
    }),
  },
  {
    fault:
      'keeps a lost call for the very request that lost it, so that a webhook that is signed anew is never done',
    caughtBy:
      'gives a lapsed record to a claim with another fingerprint as well, and reports that in every response to it',
    spoil: (honest) => ({
      claim: async (claim) => {
        const found = await honest.read(claim.id, LISTEN_MS);
        const isOther = found?.state === 'lapsed' && found.fingerprint !== claim.fingerprint;
        return isOther ? { kind: 'mismatch' } : honest.claim(claim, LISTEN_MS);
      },
    }),
  },
  {
    fault: 'says of an abandoned record that its key was used for something else',
    caughtBy: 'says of an abandoned record that it is abandoned, whatever the fingerprint',
    spoil: (honest) => ({
      claim: async (claim) => {
        const response = await honest.claim(claim, LISTEN_MS);
        const found = await honest.read(claim.id, LISTEN_MS);
        return response.kind === 'abandoned' && found?.fingerprint !== claim.fingerprint
          ? { kind: 'mismatch' }
          : response;
      },
    }),
  },
  {
    fault: 'makes the owner of a retried claim wait for itself',
    caughtBy:
      'responds equally to a claim that is sent twice, also when it took over, and counts its lease anew',
    spoil(honest) {
      const seen = new Set<string>();
      return {
        claim: async (claim) => {
          if (seen.has(claim.ownerId)) return { kind: 'running', retryAfterMs: claim.leaseMs };
          seen.add(claim.ownerId);
          return honest.claim(claim, LISTEN_MS);
        },
      };
    },
  },
  {
    fault: 'counts attempts that never began',
    caughtBy:
      'begins anew after a record was freed, with any fingerprint, and counts only the attempts that count',
    spoil: (honest) => ({
      settle: (id, ownerId, ending) =>
        honest.settle(
          id,
          ownerId,
          'countsAttempt' in ending ? { ...ending, countsAttempt: true } : ending,
          LISTEN_MS,
        ),
    }),
  },
  {
    fault: 'forgets failed attempts',
    caughtBy:
      'begins anew after a record was freed, with any fingerprint, and counts only the attempts that count',
    spoil: (honest) => ({
      settle: async (id, ownerId, ending) => {
        const response = await honest.settle(id, ownerId, ending, LISTEN_MS);
        if (response === 'settled' && ending.kind === 'freed') await honest.forget(id, LISTEN_MS);
        return response;
      },
    }),
  },
  {
    fault: 'rejects a completion whose first response was lost',
    caughtBy:
      'settles as done twice, since the first response may have been lost, and then lets its owner do nothing else',
    spoil(honest) {
      const settled = new Set<string>();
      return {
        settle: async (id, ownerId, ending) => {
          if (settled.has(ownerId)) return 'refused';
          settled.add(ownerId);
          return honest.settle(id, ownerId, ending, LISTEN_MS);
        },
      };
    },
  },
  {
    fault: 'drops the final response',
    caughtBy: 'replaces the result of a record that is done, only for the owner that completed it',
    spoil: (honest) => ({
      settle: async (id, ownerId, ending) =>
        ending.kind === 'answered' ? 'settled' : honest.settle(id, ownerId, ending, LISTEN_MS),
    }),
  },
  {
    fault: 'rejects an owner whose lease has ended although no other owner took over',
    caughtBy: 'lets an owner whose lease has ended renew and complete until a takeover',
    spoil: (honest) => ({
      settle: async (id, ownerId, ending) => {
        const found = await honest.read(id, LISTEN_MS);
        return found?.state === 'lapsed' ? 'refused' : honest.settle(id, ownerId, ending, LISTEN_MS);
      },
    }),
  },
  {
    fault: 'makes a record anew when a renewal finds it gone',
    caughtBy: 'never makes a record by renewing or settling what is not there',
    spoil: (honest) => ({
      renew: async (renewal) => {
        const response = await honest.renew(renewal, LISTEN_MS);
        if (response === 'renewed') return response;
        const claim = { ...renewal, fingerprint: '', takeOver: false, maxAttempts: 1, label: '' };
        return (await honest.claim(claim, LISTEN_MS)).kind === 'claimed' ? 'renewed' : 'lost';
      },
    }),
  },
  {
    fault: 'cuts results off',
    caughtBy: 'gives the stored result to every caller, exactly as it was, up to a megabyte',
    spoil: (honest) => ({
      settle: (id, ownerId, ending) => {
        if (ending.kind !== 'done') return honest.settle(id, ownerId, ending, LISTEN_MS);
        const result = { ...ending.result, body: ending.result.body.slice(0, 65_535) };
        return honest.settle(id, ownerId, { ...ending, result }, LISTEN_MS);
      },
    }),
  },
  {
    fault: 'folds the case of ids, as a default collation does',
    caughtBy: 'distinguishes ids that differ in case only',
    spoil: withClaims(({ id }) => ({ id: id.toLowerCase() })),
  },
  {
    fault: 'forgets what is at work',
    caughtBy: 'forgets any record but a running one, and never lets the fence of its successor fall',
    spoil: (honest) => ({
      forget: async (id) => {
        const response = await honest.forget(id, LISTEN_MS);
        return response === 'running' ? 'forgotten' : response;
      },
    }),
  },
  {
    fault: 'lets an operator overwrite a result',
    caughtBy: 'resolves lapsed and abandoned records, for as long as asked, and no others',
    spoil: (honest) => ({
      resolve: async (id, result, keepMs) => {
        await honest.resolve(id, result, keepMs, LISTEN_MS);
        return 'resolved';
      },
    }),
  },
  {
    fault: 'returns expired results',
    caughtBy: 'takes an expired record for absent in every call, whether or not it is still stored',
    spoil: (honest) => ({
      settle: (id, ownerId, ending) =>
        honest.settle(id, ownerId, 'keepMs' in ending ? { ...ending, keepMs: 60_000 } : ending, LISTEN_MS),
    }),
  },
  {
    fault: 'purges results that have not expired',
    caughtBy: 'purges what has expired, in batches, and nothing else',
    spoil(honest) {
      const ids = new Set<string>();
      return {
        claim: (claim) => {
          ids.add(claim.id);
          return honest.claim(claim, LISTEN_MS);
        },
        purge: async (limit) => {
          for (const id of ids) await honest.forget(id, LISTEN_MS);
          return honest.purge(limit, LISTEN_MS);
        },
      };
    },
  },
];

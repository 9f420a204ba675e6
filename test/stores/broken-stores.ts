import { setTimeout as pause } from 'node:timers/promises';

import type { LockClaim, LockStore, RenewalAnswer } from 'nestjs-distributed-lock/store';

import { bound } from './memory/memory-harness.js';
import { isFree, LISTEN_MS, Owners, withKeys, withTokens } from './spoiling.js';

/** A store with one fault, and the case that has to notice it. */
export interface BrokenStore {
  readonly fault: string;
  readonly caughtBy: string;
  spoil(honest: LockStore): LockStore;
}

export const brokenStores: readonly BrokenStore[] = [
  {
    fault: 'forgets its tokens on release',
    caughtBy: 'never lets a token fall or repeat: not after release, expiry, eviction or a kept key',
    spoil: (honest) => withTokens(honest, { forgets: 'on release' }),
  },
  ...(['time', 'log'] as const).map((tokenOrder): BrokenStore => ({
    fault: `starts each key at token 1, and states the order "${tokenOrder}"`,
    caughtBy: 'orders the tokens of different keys as its tokenOrder states',
    spoil: (honest) => ({
      ...bound(honest),
      tokenOrder,
      tryAcquire: async (claim) => {
        const response = await honest.tryAcquire(claim, LISTEN_MS);
        return response.kind === 'busy' ? response : { ...response, token: 1 };
      },
    }),
  })),
  {
    fault: 'forgets its tokens when its server restarts',
    caughtBy: 'never lets a token fall over a restart, and connections from before it work again',
    spoil: (honest) => withTokens(honest, { forgets: 'on restart' }),
  },
  {
    fault: 'hands out a new token for an acquire that is sent again',
    caughtBy: 'responds to an acquire that is sent twice with the same token, and counts its ttl anew',
    spoil(honest) {
      let extra = 0;
      return {
        ...bound(honest),
        tryAcquire: async (claim) => {
          const response = await honest.tryAcquire(claim, LISTEN_MS);
          return response.kind === 'busy' ? response : { ...response, token: response.token + ++extra };
        },
      };
    },
  },
  {
    fault: 'hands out tokens that a double cannot hold',
    caughtBy: 'hands out tokens that are safe integers and above its floor',
    spoil: (honest) => ({
      ...bound(honest),
      tryAcquire: async (claim) => {
        const response = await honest.tryAcquire(claim, LISTEN_MS);
        return response.kind === 'busy' ? response : { ...response, token: response.token * 1_000 };
      },
    }),
  },
  {
    fault: 'does not count the ttl of an acquire that is sent again',
    caughtBy: 'keeps an acquire that was sent twice for its second ttl',
    spoil(honest) {
      const first = new Map<string, number>();
      return {
        ...bound(honest),
        tryAcquire: (claim) => {
          const ttlMs = first.get(claim.ownerId) ?? claim.ttlMs;
          first.set(claim.ownerId, ttlMs);
          return honest.tryAcquire({ ...claim, ttlMs }, LISTEN_MS);
        },
      };
    },
  },
  {
    fault: 'lets any owner release a key',
    caughtBy: 'does not let a stale owner release its successor',
    spoil(honest) {
      const owners = new Owners(honest);
      return {
        ...owners.store,
        release: (request) => honest.release({ ...request, ownerId: owners.of(request) }, LISTEN_MS),
      };
    },
  },
  {
    fault: 'lets any owner renew a key',
    caughtBy: 'does not let a stale owner renew the grant of its successor',
    spoil(honest) {
      const owners = new Owners(honest);
      const renew: LockStore['renew'] = (claims) =>
        honest.renew(
          claims.map((claim) => ({ ...claim, ownerId: owners.of(claim) })),
          LISTEN_MS,
        );
      return { ...owners.store, renew };
    },
  },
  {
    fault: 'takes a key again when a renewal finds it gone',
    caughtBy: 'never brings back a grant that was evicted',
    spoil: (honest) => ({
      ...bound(honest),
      renew: (claims) =>
        Promise.all(
          claims.map(async (claim) => {
            const [response] = await honest.renew([claim], LISTEN_MS);
            if (response === 'renewed') return response;
            return (await honest.tryAcquire(claim, LISTEN_MS)).kind === 'granted' ? 'renewed' : 'lost';
          }),
        ),
    }),
  },
  {
    fault: 'says renewed without renewing',
    caughtBy: 'renews a grant for the ttl that the renewal asks for',
    spoil(honest) {
      const owners = new Owners(honest);
      const renewOne = async (claim: LockClaim): Promise<RenewalAnswer> =>
        owners.of(claim) === claim.ownerId && !(await isFree(honest, claim)) ? 'renewed' : 'lost';
      return { ...owners.store, renew: (claims) => Promise.all(claims.map(renewOne)) };
    },
  },
  {
    fault: 'returns renewals in another order',
    caughtBy: 'responds to a batch in order, mixing renewed and lost, each with its own ttl',
    spoil: (honest) => ({
      ...bound(honest),
      renew: async (claims) => [...(await honest.renew(claims, LISTEN_MS))].sort(),
    }),
  },
  {
    fault: 'renews a whole batch for the ttl of its first lease',
    caughtBy: 'responds to a batch in order, mixing renewed and lost, each with its own ttl',
    spoil: (honest) => ({
      ...bound(honest),
      renew: (claims) => {
        const [first] = claims;
        return honest.renew(
          first ? claims.map((claim) => ({ ...claim, ttlMs: first.ttlMs })) : [],
          LISTEN_MS,
        );
      },
    }),
  },
  {
    fault: 'grants a key to a second owner some time before it expires',
    caughtBy: 'admits no owner before the ttl has passed, and one soon after',
    spoil: (honest) => ({
      ...bound(honest),
      minTtlMs: 30_000, // cases use leases of twice that, which outlast a stalled machine
      tryAcquire: async (claim) => {
        const response = await honest.tryAcquire(claim, LISTEN_MS);
        const early = response.kind === 'busy';
        return early ? { kind: 'granted', token: Date.now() * 1_000 } : response;
      },
    }),
  },
  {
    fault: 'never lets a grant expire',
    caughtBy: 'admits no owner before the ttl has passed, and one soon after',
    spoil: (honest) => ({
      ...bound(honest),
      tryAcquire: (claim) => honest.tryAcquire({ ...claim, ttlMs: claim.ttlMs + 60_000 }, LISTEN_MS),
    }),
  },
  {
    fault: 'looks first and takes later, so that two may find a key free',
    caughtBy: 'gives a fresh key to exactly one of 40 contenders that start together',
    spoil(honest) {
      const owners = new Owners(honest);
      return {
        ...owners.store,
        tryAcquire: async (claim) => {
          const free = await isFree(honest, claim);
          await new Promise((resolve) => setImmediate(resolve));
          if (free) await honest.release({ ...claim, ownerId: owners.of(claim), keepForMs: 0 }, LISTEN_MS);
          return owners.store.tryAcquire(claim, LISTEN_MS);
        },
      };
    },
  },
  {
    fault: 'frees a key at once despite its minimum hold',
    caughtBy: 'keeps a key taken after its release for as long as asked, or frees it where it cannot',
    spoil: (honest) => ({
      ...bound(honest),
      release: (request) => honest.release({ ...request, keepForMs: 0 }, LISTEN_MS),
    }),
  },
  {
    fault: 'leaves a key in its minimum hold to its last owner',
    caughtBy: 'gives a kept key to no owner: its last owner can neither renew, release nor take it',
    spoil: (honest) => ({
      ...bound(honest),
      release: async (request) => {
        if (request.keepForMs === 0) return honest.release(request, LISTEN_MS);
        const renewals = await honest.renew([{ ...request, ttlMs: request.keepForMs }], LISTEN_MS);
        return renewals[0] === 'renewed' ? 'released' : 'not-owner';
      },
    }),
  },
  {
    fault: 'cuts keys off',
    caughtBy:
      'distinguishes keys of any shape: quotes, braces, percent signs, spaces, case, alphabets, length',
    spoil: (honest) => withKeys(honest, (key) => key.slice(0, 255)),
  },
  {
    fault: 'folds case',
    caughtBy:
      'distinguishes keys of any shape: quotes, braces, percent signs, spaces, case, alphabets, length',
    spoil: (honest) => withKeys(honest, (key) => key.toLowerCase()),
  },
  {
    fault: 'ignores spaces at the end of keys',
    caughtBy:
      'distinguishes keys of any shape: quotes, braces, percent signs, spaces, case, alphabets, length',
    spoil: (honest) => withKeys(honest, (key) => key.replace(/ +$/, '')),
  },
  {
    fault: 'reports the remaining time in seconds',
    caughtBy: 'reports how long a held key remains held',
    spoil: (honest) => ({
      ...bound(honest),
      tryAcquire: async (claim) => {
        const response = await honest.tryAcquire(claim, LISTEN_MS);
        return response.kind === 'granted'
          ? response
          : { ...response, retryAfterMs: (response.retryAfterMs ?? 0) / 1_000 };
      },
    }),
  },
  {
    fault: 'waits until a taken key is free',
    caughtBy: 'does not wait for the holder of a taken key',
    spoil: (honest) => ({
      ...bound(honest),
      tryAcquire: async (claim) => {
        for (;;) {
          const response = await honest.tryAcquire(claim, LISTEN_MS);
          if (response.kind !== 'busy') return response;
          await pause(100);
        }
      },
    }),
  },
  {
    fault: 'lets in one owner more than a key has permits',
    caughtBy:
      'lets in as many owners as a key has permits, of 40 that come at once, and each has a token of its own',
    spoil: (honest) => withClaims(honest, (claim) => ({ permits: claim.permits && claim.permits + 1 })),
  },
  {
    fault: 'loses the permit of an owner that dies',
    caughtBy: 'gives a permit on when it was released or has ended, and never the permits of those who renew',
    spoil: (honest) => withClaims(honest, ({ ttlMs }) => ({ ttlMs: ttlMs + 60_000 })),
  },
  {
    fault: 'counts an owner twice that requests a permit twice',
    caughtBy: 'gives one permit to an owner that asks twice, and never shortens its lease',
    spoil(honest) {
      let requests = 0;
      return withClaims(honest, ({ ownerId }) => ({ ownerId: `${ownerId}${++requests}` }));
    },
  },
  {
    fault: 'frees a permit at once despite its minimum hold',
    caughtBy: 'keeps a permit taken after its release for as long as asked, without an owner',
    spoil: (honest) => ({
      ...bound(honest),
      release: (request) => honest.release({ ...request, keepForMs: 0 }, LISTEN_MS),
    }),
  },
  {
    fault: 'makes callers wait that have requested another number of permits',
    caughtBy: 'reports the limit of a key to a lock and to permits of another limit, until the key is free',
    spoil: (honest) => ({
      ...bound(honest),
      tryAcquire: async (claim) => ({ ...(await honest.tryAcquire(claim, LISTEN_MS)), permits: undefined }),
    }),
  },
  {
    fault: 'names one owner of a key that has several',
    caughtBy: 'reports the holders of the permits of a key',
    spoil: (honest) => ({
      ...bound(honest),
      look: async (key, timeoutMs) => {
        const found = await honest.look?.(key, timeoutMs);
        return found ? { ...found, others: [] } : null;
      },
    }),
  },
];

function withClaims(honest: LockStore, change: (claim: LockClaim) => Partial<LockClaim>): LockStore {
  return {
    ...bound(honest),
    tryAcquire: (claim) => honest.tryAcquire({ ...claim, ...change(claim) }, LISTEN_MS),
  };
}

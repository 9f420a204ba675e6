import type { LockStore } from 'nestjs-distributed-lock';
import type { LockClaim } from 'nestjs-distributed-lock/store';

import { bound } from './memory/memory-harness.js';

export const LISTEN_MS = 1_000;

/** Who holds which key, as far as this side of the store knows. */
export class Owners {
  readonly #owners = new Map<string, string>();
  readonly store: LockStore;

  constructor(honest: LockStore) {
    this.store = {
      ...bound(honest),
      tryAcquire: async (claim) => {
        const response = await honest.tryAcquire(claim, LISTEN_MS);
        if (response.kind === 'granted') this.#owners.set(claim.key, claim.ownerId);
        return response;
      },
    };
  }

  of({ key, ownerId }: { readonly key: string; readonly ownerId: string }): string {
    return this.#owners.get(key) ?? ownerId;
  }
}

/** Counts owners of each key from one, as a plain counter would. */
export function withTokens(
  honest: LockStore,
  { forgets }: { readonly forgets: 'on release' | 'on restart' },
): LockStore {
  const tokens = new Map<string, { honest: number; counted: number }>();
  return {
    ...bound(honest),
    tryAcquire: async (claim) => {
      const response = await honest.tryAcquire(claim, LISTEN_MS);
      if (response.kind === 'busy') return response;
      const last = tokens.get(claim.key) ?? { honest: 0, counted: 0 };
      const next =
        last.honest === response.token ? last : { honest: response.token, counted: last.counted + 1 };
      tokens.set(claim.key, next);
      return { kind: 'granted', token: next.counted };
    },
    release: (request) => {
      if (forgets === 'on release') tokens.delete(request.key);
      return honest.release(request, LISTEN_MS);
    },
  };
}

export function withKeys(honest: LockStore, change: (key: string) => string): LockStore {
  const changed = <T extends { readonly key: string }>(input: T): T => ({ ...input, key: change(input.key) });
  return {
    ...bound(honest),
    tryAcquire: (claim) => honest.tryAcquire(changed(claim), LISTEN_MS),
    renew: (claims) => honest.renew(claims.map(changed), LISTEN_MS),
    release: (request) => honest.release(changed(request), LISTEN_MS),
  };
}

/** Whether a new owner could acquire the key now. It holds the key only during the check. */
export async function isFree(honest: LockStore, claim: LockClaim): Promise<boolean> {
  const stranger = { ...claim, ownerId: `${claim.ownerId} looks` };
  const response = await honest.tryAcquire(stranger, LISTEN_MS);
  if (response.kind === 'granted') await honest.release({ ...stranger, keepForMs: 0 }, LISTEN_MS);
  return response.kind === 'granted';
}

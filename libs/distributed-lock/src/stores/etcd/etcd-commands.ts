// The KV and lease commands that etcd locks use, with strict parsing of the responses. The etcd store calls them.

import { createHash } from 'node:crypto';

import { EtcdError, isLeaseGone, isLeaseTaken, type Gateway } from './gateway.js';

/** A KV entry. etcd sends numbers as decimal strings, and lease ids stay strings here. */
export interface KeyRecord {
  readonly value: string;
  readonly createRevision: number;
  /** `0`: the key has no lease, so it never expires. */
  readonly leaseId: string;
}

interface TakenKey {
  /** False if the key already existed. */
  readonly created: boolean;
  /** The current entry. Null if it has been deleted meanwhile. */
  readonly record: KeyRecord | null;
}

export class EtcdCommands {
  constructor(private readonly gateway: Pick<Gateway, 'send' | 'sendEach'>) {}

  /** Reads the keys, as confirmed by a majority. Pass at most 100: etcd allows 128 operations in one transaction. */
  async read(keys: readonly string[], signal: AbortSignal): Promise<(KeyRecord | null)[]> {
    const response = await this.#transact({ success: keys.map(rangeOf) }, signal);
    return keys.map((_, i) => recordIn(response, i));
  }

  /** Creates the key under the lease, unless it exists. */
  async create(key: string, value: string, leaseId: string, signal: AbortSignal): Promise<TakenKey> {
    const absent = { key: base64(key), target: 'CREATE', result: 'EQUAL', create_revision: '0' };
    const response = await this.#transact(
      { compare: [absent], success: [putOf(key, value, leaseId), rangeOf(key)], failure: [rangeOf(key)] },
      signal,
    );
    const created = response.succeeded === true;
    return { created, record: recordIn(response, created ? 1 : 0) };
  }

  /** Moves the key to another lease if it still holds `value`; its create revision stays. */
  async moveToLease(key: string, value: string, leaseId: string, signal: AbortSignal): Promise<boolean> {
    const command = { compare: [holds(key, value)], success: [putOf(key, value, leaseId)] };
    return (await this.#transact(command, signal)).succeeded === true;
  }

  /** Deletes the key if it holds `value`, and returns the deleted entry with its lease. Otherwise returns null. */
  async remove(key: string, value: string, signal: AbortSignal): Promise<KeyRecord | null> {
    const removal = { request_delete_range: { key: base64(key) } };
    const command = { compare: [holds(key, value)], success: [rangeOf(key), removal] };
    const response = await this.#transact(command, signal);
    return response.succeeded === true ? recordIn(response, 0) : null;
  }

  /** Creates a lease, or renews it if it exists. Returns the granted TTL in seconds. */
  async grantLease(leaseId: string, seconds: number, signal: AbortSignal): Promise<number> {
    try {
      const command = { ID: leaseId, TTL: String(seconds) };
      return secondsIn(await this.gateway.send('lease/grant', command, signal));
    } catch (error) {
      if (!isLeaseTaken(error)) throw error;
      const [ttl] = await this.keepAlive([leaseId], signal);
      return ttl ?? 0;
    }
  }

  /**
   * Renews leases, and resends the renewals that got no response: a missing response does not mean expiry.
   *
   * @returns the TTL of each lease in seconds, or 0 if it has ended
   */
  async keepAlive(leaseIds: readonly string[], signal: AbortSignal): Promise<number[]> {
    const ttls = new Map<string, number>();
    for (let missing = leaseIds; missing.length > 0; missing = leaseIds.filter((id) => !ttls.has(id))) {
      const commands = missing.map((ID) => ({ ID }));
      const responses = await this.gateway.sendEach('lease/keepalive', commands, signal);
      for (const response of responses) ttls.set(String((response as LeaseResponse).ID), secondsIn(response));
      if (!missing.some((id) => ttls.has(id)))
        throw new EtcdError('lease/keepalive returned none of its leases');
    }
    return leaseIds.map((leaseId) => Math.max(0, ttls.get(leaseId) ?? 0));
  }

  /** The remaining TTL of the lease, rounded down to seconds. Null if it has ended. */
  async remainingSeconds(leaseId: string, signal: AbortSignal): Promise<number | null> {
    const response = await this.gateway.send('lease/timetolive', { ID: leaseId }, signal);
    const seconds = secondsIn(response);
    return seconds < 0 ? null : seconds;
  }

  /** Ends the lease and deletes what is left under it; a transaction that still names it then fails. */
  async revokeLease(leaseId: string, signal: AbortSignal): Promise<void> {
    try {
      await this.gateway.send('lease/revoke', { ID: leaseId }, signal);
    } catch (error) {
      if (!isLeaseGone(error)) throw error;
    }
  }

  async #transact(command: object, signal: AbortSignal): Promise<TransactionResponse> {
    return await this.gateway.send('kv/txn', command, signal);
  }
}

interface TransactionResponse {
  readonly succeeded?: unknown;
  readonly responses?: readonly { readonly response_range?: { readonly kvs?: readonly RawRecord[] } }[];
}

interface RawRecord {
  readonly value?: string;
  readonly create_revision?: string;
  readonly lease?: string;
}

interface LeaseResponse {
  readonly ID?: string;
  readonly TTL?: string;
}

function recordIn({ responses = [] }: TransactionResponse, at: number): KeyRecord | null {
  const raw = responses[at]?.response_range?.kvs?.[0];
  if (!raw) return null;
  return {
    value: Buffer.from(raw.value ?? '', 'base64').toString(),
    createRevision: Number(raw.create_revision),
    leaseId: raw.lease ?? '0',
  };
}

/** The gateway omits fields whose value is zero. */
const secondsIn = (response: object): number => Number((response as LeaseResponse).TTL ?? 0);

const rangeOf = (key: string): object => ({ request_range: { key: base64(key) } });

const putOf = (key: string, value: string, lease: string): object => ({
  request_put: { key: base64(key), value: base64(value), lease },
});

const holds = (key: string, value: string): object => ({
  key: base64(key),
  target: 'VALUE',
  result: 'EQUAL',
  value: base64(value),
});

export const base64 = (text: string | Uint8Array): string => Buffer.from(text).toString('base64');

const LARGEST_ID = 2n ** 63n - 1n;

/**
 * The id of an owner's lease. It is derived from the owner id, so the lease can be revoked even if the response to its
 * grant was lost. With `seconds`, it is the lease that the key moves to for another TTL.
 */
export function leaseOf(owner: { readonly key: string; readonly ownerId: string }, seconds?: number): string {
  const name = JSON.stringify([owner.key, owner.ownerId, seconds ?? null]);
  const digest = createHash('sha256').update(name).digest();
  const id = digest.readBigUInt64BE() & LARGEST_ID;
  return String(id === 0n ? 1n : id); // for 0, etcd would choose one itself
}

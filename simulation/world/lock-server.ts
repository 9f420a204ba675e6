import {
  nameIn,
  readInstant,
  type LockClaim,
  type Clock,
  type Instant,
  type KeyWatch,
  type Lease,
  type LockStore,
  type ReleaseRequest,
  type Timer,
} from '../../libs/distributed-lock/src/core/index.js';
import { memoryStore } from '../../libs/distributed-lock/src/stores/memory/index.js';
import { Machine } from './machine.js';
import { ROUND_TRIPS, type Delivery, type Network, type Server } from './network.js';
import type { Story } from './story.js';
import type { Witness } from './witness.js';

/** Whose a key is, in truth: the last owner who was granted it, until its time is over or it gives the key back. */
interface Grant {
  readonly ownerId: string;
  readonly token: number;
  readonly sinceMs: number;
  endsAtMs: number;
  /** It was granted by a message that came too late, or a second time, so that its owner may never know of it. */
  readonly isStray: boolean;
}

type Change = (store: LockStore) => Promise<unknown>;

export type NewLockStore = (clock: Clock) => LockStore;

/** How long the replica is behind. */
const COPIED_AFTER_MS = 40;

/** Shows the time of a command while the replica repeats it, so that both give the same tokens. */
class ReplicaClock implements Clock {
  #then: Instant | undefined;

  constructor(private readonly clock: Clock) {}

  monotonicMs(): number {
    return this.#then?.monotonicMs ?? this.clock.monotonicMs();
  }

  wallMs(): number {
    return this.#then?.wallMs ?? this.clock.wallMs();
  }

  schedule(delayMs: number, run: () => void): Timer {
    return this.clock.schedule(delayMs, run);
  }

  async goBack(then: Instant, run: () => Promise<unknown>): Promise<void> {
    this.#then = then;
    await run();
    this.#then = undefined;
  }
}

/** The server that keeps the locks. It runs a real store, and has a replica that lags behind. */
export class LockServer implements Server {
  readonly name = 'the lock server';
  readonly receivesDuplicates = true;
  awayUntilMs = 0;
  /** Tokens of locks that an operator has force-released. Their owners learn of it at the next renewal. */
  readonly freedByHand = new Set<number>();
  /** Owners that were notified that they have lost their lock, and when. */
  readonly lossReportedAtMs = new Map<string, number>();
  /** What owners do when the time of their lock is over, by the clock of this server: they look whether they know it. */
  readonly looks = new Map<string, () => void>();
  /** For each process and key, the owner because of which its latest attempt found the key busy. */
  readonly #blockers = new Map<string, string | undefined>();
  /** How often the request of each owner has arrived. No client can know what a duplicate has been granted. */
  readonly #arrivals = new Map<string, number>();
  /** Keys that have to stay taken until that time, and by whom. */
  readonly #promised = new Map<string, { readonly token: number; readonly untilMs: number }>();
  /** Called when a key was granted, renewed or released. */
  onChange: (() => void) | undefined;
  /** How often the replica has taken over, and may have forgotten a lock. */
  failovers = 0;
  readonly #machine: Machine;
  readonly #grants = new Map<string, Grant>();
  /** The newest token of each key, and that of each owner. */
  readonly #tokens = new Map<string, number>();
  readonly #tokenOf = new Map<string, number>();
  readonly #released = new Set<string>();
  readonly #waiting = new Map<string, Set<() => void>>();
  readonly #clock: ReplicaClock;
  #store: LockStore;
  #replica: LockStore | undefined;
  /** What the replica has received, from the beginning. */
  readonly #copied: { readonly then: Instant; readonly change: Change }[] = [];

  constructor(
    private readonly network: Network,
    private readonly witness: Witness,
    private readonly story: Story,
    private readonly newStore: NewLockStore = (clock) => memoryStore({ clock }),
  ) {
    this.#machine = new Machine(witness.world, 99, story.seed, {
      rate: 1 + story.drift / 2,
      offsetMs: 5_000,
    });
    this.#clock = new ReplicaClock(this.#machine.clock);
    this.#store = this.newStore(this.#clock);
    if (story.faults['server-fails-over']) this.#replica = this.newStore(this.#clock);
  }

  failOver(): void {
    if (!this.#replica) return;
    this.failovers += 1;
    this.#store = this.#replica;
    this.#replica = this.newStore(this.#clock);
    void this.#repeatTo(this.#replica);
    this.#grants.clear();
  }

  /** True if the key belongs to this owner now. */
  belongsTo(key: string, ownerId: string): boolean {
    const grant = this.#grants.get(key);
    return grant?.ownerId === ownerId && grant.endsAtMs > this.#nowMs;
  }

  /** True if the latest attempt of the process found the key busy because of a grant of its own. */
  isBlockedByItself(who: string, key: string): boolean {
    const ownerId = this.#blockers.get(`${who} ${key}`);
    return (
      ownerId !== undefined &&
      nameIn(ownerId) === who &&
      this.#arrivals.get(ownerId) === 1 &&
      this.failovers === 0
    );
  }

  /** The owner has requested that no other owner gets the key for this long. */
  keepFor({ qualifiedKey, token }: Lease, ms: number): void {
    const grant = this.#grants.get(qualifiedKey);
    if (grant?.token === token) this.#promised.set(qualifiedKey, { token, untilMs: grant.sinceMs + ms });
  }

  /** Who has the key now, and for how long if it is not renewed. */
  grantOf(
    key: string,
  ): { readonly who: string; readonly token: number; readonly leftMs: number } | undefined {
    const grant = this.#grants.get(key);
    const leftMs = (grant?.endsAtMs ?? 0) - this.#nowMs;
    return grant && leftMs > 0 ? { who: nameIn(grant.ownerId), token: grant.token, leftMs } : undefined;
  }

  /**
   * True if another owner has got the key since. A network that brings the request for the lock again, after its end, grants it again to the same
   * owner, who knows neither of the end nor of the new token. Then this is false, and does not show who may have had the key in between.
   */
  hasSuccessor({ qualifiedKey, ownerId }: Lease): boolean {
    return (this.#tokens.get(qualifiedKey) ?? 0) > (this.#tokenOf.get(ownerId) ?? 0);
  }

  /** Keys that are taken, with the owner, without those that no client can know of yet. */
  get taken(): readonly (readonly [string, string])[] {
    const knownMs = this.#nowMs - this.story.latencyMs * ROUND_TRIPS;
    return [...this.#grants]
      .filter(([, { sinceMs, endsAtMs }]) => endsAtMs > this.#nowMs && sinceMs < knownMs)
      .filter(([, { isStray, ownerId }]) => !isStray && ownerId)
      .map(([key, { ownerId }]) => [key, ownerId] as const);
  }

  /** The store, as a process on `machine` reaches it. */
  for(machine: Machine): LockStore {
    const { network, story } = this;
    const send = <T>(what: string, work: (delivery: Delivery) => Promise<T>): Promise<T> =>
      network.send(machine, this, what, work);
    const { triesAtOnce, tells } = story;
    return {
      kind: 'memory',
      minTtlMs: 1,
      keepsReleasedKeys: true,
      ...(triesAtOnce > 0 && { triesAtOnce }),
      ...(tells && { watch: (key: string, wake: () => void) => this.#watch(machine, key, wake) }),
      ...(this.#store.updateWaitQueue && {
        // The queue is not replicated, so a failover loses it.
        updateWaitQueue: (change) =>
          send('queue', () => (this.#store as Required<LockStore>).updateWaitQueue(change, 0)),
      }),
      tryAcquire: async (claim) => {
        const { response, blocker } = await send('acquire', async (delivery) => {
          const response = await this.#acquire(claim, delivery);
          return {
            response,
            blocker: response.kind === 'busy' ? this.#grants.get(claim.key)?.ownerId : undefined,
          };
        });
        this.#blockers.set(`${machine.name} ${claim.key}`, blocker);
        return response;
      },
      renew: (claims) => send('renew', (delivery) => this.#renew(claims, delivery)),
      release: (request) => send('release', () => this.#release(request)),
      look: (key) => send('look', async () => (await this.#store.look?.(key, 0)) ?? null),
      close: () => Promise.resolve(),
    };
  }

  get #nowMs(): number {
    return this.#machine.clock.monotonicMs();
  }

  #lookAtTheEnd(key: string, ownerId: string): void {
    const grant = this.#grants.get(key);
    if (grant?.ownerId !== ownerId) return;
    const leftMs = grant.endsAtMs - this.#nowMs;
    if (leftMs > 0) this.witness.world.after(leftMs + 0.01, () => this.#lookAtTheEnd(key, ownerId), false);
    else this.looks.get(ownerId)?.();
  }

  /** A new replica begins with all that the present server knows. */
  async #repeatTo(replica: LockStore): Promise<void> {
    for (const { then, change } of this.#copied) await this.#clock.goBack(then, () => change(replica));
  }

  #copy(change: Change): void {
    const replica = this.#replica;
    if (!replica) return;
    const then = readInstant(this.#clock);
    const copy = (): void => {
      if (replica !== this.#replica) return;
      this.#copied.push({ then, change });
      void this.#clock.goBack(then, () => change(replica));
    };
    this.witness.world.after(COPIED_AFTER_MS, copy, false);
  }

  async #acquire(claim: LockClaim, delivery: Delivery) {
    const { key, ownerId, ttlMs } = claim;
    this.#arrivals.set(ownerId, (this.#arrivals.get(ownerId) ?? 0) + 1);
    const response = await this.#store.tryAcquire(claim, 0);
    this.#copy((store) => store.tryAcquire(claim, 0));
    if (response.kind !== 'granted') return response;
    const { witness } = this;
    const { token } = response;
    const present = this.#grants.get(key);
    const isOurs = !present || present.ownerId === ownerId || present.endsAtMs <= this.#nowMs;
    witness.expect(isOurs, 'a held key is not granted again', () => `${key} had an owner`);
    const promised = this.#promised.get(key);
    const isStillTaken = promised && promised.token !== token && promised.untilMs > this.#nowMs;
    const isExcused = this.failovers > 0 || (promised && this.freedByHand.has(promised.token));
    witness.expect(!isStillTaken || isExcused === true, 'a key stays taken for minHoldMs', () => key);
    const last = this.#tokens.get(key) ?? 0;
    const isNewer = token > last || token === this.#tokenOf.get(ownerId); // the second response to a repeated request
    witness.expect(isNewer, 'tokens only rise', () => `${key} got ${token} after ${last}`);
    this.#tokens.set(key, Math.max(token, last));
    this.#tokenOf.set(ownerId, token);
    witness.note(this.name, () => `gives ${key} to ${nameIn(ownerId)}, with token …${token % 1e8}`);
    witness.saw(key, 'granted');
    const isStray = delivery === 'again' || (delivery === 'undelivered' && this.#released.has(ownerId));
    const own = present?.ownerId === ownerId ? present : undefined;
    const endsAtMs = Math.max(own?.endsAtMs ?? 0, this.#nowMs + ttlMs);
    this.#grants.set(key, { ownerId, token, sinceMs: own?.sinceMs ?? this.#nowMs, endsAtMs, isStray });
    if (!own) this.#lookAtTheEnd(key, ownerId);
    this.onChange?.();
    return response;
  }

  async #renew(claims: readonly LockClaim[], delivery: Delivery) {
    const responses = await this.#store.renew(claims, 0);
    this.#copy((store) => store.renew(claims, 0));
    claims.forEach(({ key, ownerId, ttlMs }, i) => {
      this.witness.note(this.name, () => `says ${responses[i]} to ${nameIn(ownerId)}, for ${key}`);
      if (responses[i] !== 'renewed') {
        if (delivery === 'delivered' && !this.lossReportedAtMs.has(ownerId))
          this.lossReportedAtMs.set(ownerId, this.witness.world.nowMs);
        return this.witness.saw(key, 'not renewed');
      }
      const grant = this.#grants.get(key);
      const isOwner = this.belongsTo(key, ownerId) || (this.failovers > 0 && !grant);
      this.witness.expect(isOwner, 'a renewal never brings back a lock that has ended', () => key);
      if (!grant) return;
      const isShorter = grant.endsAtMs > this.#nowMs + ttlMs;
      grant.endsAtMs = this.#nowMs + ttlMs;
      if (isShorter) this.#lookAtTheEnd(key, ownerId);
    });
    this.onChange?.();
    return responses;
  }

  async #release(request: ReleaseRequest) {
    const { key, ownerId, keepForMs } = request;
    const response = await this.#store.release(request, 0);
    this.#copy((store) => store.release(request, 0));
    this.#released.add(ownerId);
    this.witness.saw(key, response);
    this.witness.note(this.name, () => `says ${response} to ${nameIn(ownerId)}, who releases ${key}`);
    if (response !== 'released') return response;
    const isOwner = this.belongsTo(key, ownerId) || (this.failovers > 0 && !this.#grants.has(key));
    this.witness.expect(isOwner, 'only its owner can free a key', () => key);
    if (keepForMs > 0)
      this.#grants.set(key, {
        ownerId: '',
        token: 0,
        sinceMs: this.#nowMs,
        endsAtMs: this.#nowMs + keepForMs,
        isStray: false,
      });
    else this.#grants.delete(key);
    this.onChange?.();
    for (const notify of this.#waiting.get(key) ?? []) notify();
    return response;
  }

  /** The message that a key is free is only a hint, and it is never resent. */
  #watch(machine: Machine, key: string, wake: () => void): KeyWatch {
    const { life } = machine;
    const notify = (): void => {
      if (!machine.isCutOff && machine.life === life)
        machine.deliver(this.story.latencyMs, () => waiting.has(notify) && wake());
    };
    const waiting = this.#waiting.get(key) ?? new Set();
    this.#waiting.set(key, waiting.add(notify));
    return { hears: true, stop: () => void waiting.delete(notify) };
  }
}

import {
  hasCode,
  lockKey,
  type Lease,
  type LockOptions,
} from '../../libs/distributed-lock/src/core/index.js';
import type { LockService } from '../../libs/distributed-lock/src/locks/index.js';
import { BankTimeout } from './bank.js';
import type { Machine } from './machine.js';
import { ConnectionLost } from './network.js';
import type { Caller, Surroundings } from './surroundings.js';
import { Declined, type Call } from './witness.js';

const WalletKey = lockKey('wallet:<email>');

/** The place of a call that waits for its turn. */
interface InLine {
  /** From then on, it may have given up. */
  readonly untilMs: number;
}

/** Users who need locks, in every way that the library offers. */
export class Customers {
  /** Who waits for which key in this process, first come, first served. */
  readonly #lines = new Map<string, InLine[]>();
  /** How many calls for each key this process has made, and how many of them have not ended. */
  readonly #calls = new Map<string, { open: number; begun: number }>();

  constructor(
    private readonly around: Surroundings,
    private readonly machine: Machine,
    private readonly locks: LockService,
  ) {}

  next(caller: Caller): Promise<void> {
    const { dice } = this.machine;
    const key = `account:${Math.floor(dice.next() * this.around.story.keys) + 1}`;
    const call: Caller = (what, work) => caller(what, (one) => this.#checkingRejection(one, key, work));
    const waitMs = dice.pick([0, 200, 5_000, 5_000, 20_000, Infinity]);
    if (this.around.story.extendShare)
      return call(`acquire(${key})`, (one) => this.#byHand(one, key, { waitMs }));
    const way = dice.next();
    if (way < 0.06)
      return caller('withLock(wallets), in either spelling,', (one) => this.#spelled(one, waitMs));
    if (way < 0.55) return call(`withLock(${key})`, (one) => this.#locked(one, key, { waitMs }));
    if (way < 0.65)
      return call(`withLock(${key}), with nested calls,`, (one) => this.#nested(one, key, waitMs));
    if (way < 0.75) return call(`acquire(${key})`, (one) => this.#byHand(one, key, { waitMs }));
    if (way < 0.82) return call(`withLock(${key}), once in a while,`, (one) => this.#onceInAWhile(one, key));
    if (way < 0.89 && !this.around.witness.isCalm)
      return call(`withLock(${key}), with a limit,`, (one) => this.#limited(one, key, waitMs));
    if (way < 0.96) return call(`withLock(${key}), given up,`, (one) => this.#givenUp(one, key));
    if (this.around.witness.isCalm) return Promise.resolve();
    return call(`forceRelease(${key})`, () => this.#freeByHand(key));
  }

  /** Checks the reason for which a call does not get its lock. */
  async #checkingRejection(call: Call, key: string, work: (call: Call) => Promise<void>): Promise<void> {
    const { witness, lockServer } = this.around;
    // A call that queues behind another one of its process may end with a response that is not the latest.
    const calls = this.#calls.get(key) ?? { open: 0, begun: 0 };
    this.#calls.set(key, calls);
    const [wasAlone, number] = [calls.open === 0, (calls.begun += 1)];
    calls.open += 1;
    try {
      await work(call);
    } catch (error) {
      const { waitedMs, message } = error as { waitedMs: number; message: string };
      if (hasCode(error, 'STORE_UNAVAILABLE') && message.includes('was not taken'))
        witness.expectPatience(call, waitedMs);
      if (hasCode(error, 'LOCK_TIMEOUT') && call.begun === 0 && wasAlone && calls.begun === number)
        witness.expect(
          !lockServer.isBlockedByItself(call.who, key),
          'a busy key has another owner',
          () => `${call.who} took its own leftover lock on ${key} for a holder`,
        );
      throw error;
    } finally {
      calls.open -= 1;
    }
  }

  async #locked(
    call: Call,
    key: string,
    options: LockOptions & { readonly waitMs?: number; readonly minHoldMs?: number },
  ): Promise<void> {
    const { witness, lockServer } = this.around;
    const line = this.#lines.get(key) ?? [];
    this.#lines.set(key, line);
    const { clock } = this.machine;
    const place = { untilMs: options.signal ? 0 : clock.monotonicMs() + (options.waitMs ?? 0) };
    line.push(place);
    let wasLost = false;
    try {
      await this.locks.withLock(key, options, async (lease) => {
        const first = line.find((one) => one === place || one.untilMs > clock.monotonicMs());
        const isFirst = first === place || !witness.isCalm;
        witness.expect(isFirst, 'who comes first is served first', () => key);
        line.splice(line.indexOf(place), 1);
        if (options.minHoldMs) lockServer.keepFor(lease, options.minHoldMs * 0.98 - 2);
        await this.#work(call, lease);
        wasLost =
          lockServer.failovers === 0 &&
          lockServer.hasSuccessor(lease) &&
          !lockServer.freedByHand.has(lease.token);
      });
      witness.expect(
        !wasLost,
        'a call that lost its lock fails',
        () => `${call.who} had lost ${key} to another owner, and its call succeeded`,
      );
    } finally {
      if (line.includes(place)) line.splice(line.indexOf(place), 1);
    }
  }

  /** The work is passed on to two calls at once. They take turns. */
  async #nested(call: Call, key: string, waitMs: number): Promise<void> {
    const { witness } = this.around;
    await this.locks.withLock(key, { waitMs }, async (outer) => {
      call.begun += 1;
      let inside = 0;
      const inner = (): Promise<void> =>
        this.locks.withLock(key, { lease: outer }, async (lease) => {
          inside += 1;
          witness.expect(inside === 1, 'calls that share a lease take turns', () => key);
          try {
            await this.#work(call, lease);
          } finally {
            inside -= 1;
          }
        });
      const ends = await Promise.allSettled([inner(), inner()]);
      for (const end of ends) if (end.status === 'rejected') throw new Declined();
    });
  }

  /** Locks one or two wallets. Each key is written by hand or rendered, and a call inside may use the other spelling. */
  async #spelled(call: Call, waitMs: number): Promise<void> {
    const { dice } = this.machine;
    const emails = dice.pick([['a@x'], ['a@x'], ['b@x', 'a@x']]);
    const keys = emails.map((email) => (dice.chance(0.5) ? `wallet:${email}` : WalletKey({ email })));
    const rendered = WalletKey({ email: 'a@x' });
    await this.locks.withLock(keys.length > 1 ? keys : keys[0]!, { waitMs }, async (outer) => {
      call.begun += 1;
      const shared = outer.each.find(({ key }) => key === rendered);
      this.around.witness.expect(shared !== undefined, 'two spellings have one owner', () => outer.key);
      if (!shared) return;
      if (dice.chance(0.5)) return this.#work(call, shared);
      const other = keys.includes(rendered) ? 'wallet:a@x' : rendered;
      await this.locks.withLock(other, { waitMs }, () => this.#work(call, shared));
    });
  }

  async #byHand(call: Call, key: string, options: LockOptions): Promise<void> {
    const { witness, story } = this.around;
    const { dice } = this.machine;
    const lease = await this.locks.acquire(key, options);
    try {
      this.#lookAtTheEnd(lease);
      if (story.extendShare || (dice.chance(0.4) && !witness.isCalm))
        await lease
          .extend(story.ttlMs * (story.extendShare ?? dice.pick([0.4, 2])))
          .catch((error: unknown) => {
            if (!hasCode(error, 'LEASE_UNCERTAIN')) throw error; // the old deadline stands, so the work goes on
          });
      await this.#work(call, lease);
    } finally {
      await lease.release();
      if (dice.chance(0.3)) await lease.release();
    }
  }

  /** As a scheduled job does, which must run once for each tick. */
  async #onceInAWhile(call: Call, key: string): Promise<void> {
    const { ttlMs } = this.around.story;
    await this.#locked(call, key, { waitMs: 0, minHoldMs: Math.round(ttlMs / 2) });
  }

  async #limited(call: Call, key: string, waitMs: number): Promise<void> {
    const maxHoldMs = Math.round(this.around.story.ttlMs * 0.7);
    await this.locks.withLock(key, { waitMs, maxHoldMs }, async (lease) => {
      const { clock } = this.machine;
      const beganAtMs = clock.monotonicMs();
      await this.#work(call, lease);
      await this.machine.sleep(this.machine.dice.between(0, maxHoldMs * 2));
      const isOver = clock.monotonicMs() - beganAtMs > maxHoldMs;
      this.around.witness.expect(
        !isOver || lease.remainingMs === 0,
        'no lock is held for longer than maxHoldMs',
        () => key,
      );
    });
  }

  async #givenUp(call: Call, key: string): Promise<void> {
    const cancellation = new AbortController();
    const { dice, clock } = this.machine;
    const { latencyMs, ttlMs } = this.around.story;
    const timeoutMs = dice.chance(0.5) ? dice.between(0, latencyMs * 5) : dice.spread(1, ttlMs);
    clock.schedule(timeoutMs, () => cancellation.abort(new Declined()));
    await this.#locked(call, key, { waitMs: 10_000, signal: cancellation.signal });
  }

  async #freeByHand(key: string): Promise<void> {
    const { holder } = await this.locks.show(key);
    if (!holder?.token) return;
    this.around.lockServer.freedByHand.add(holder.token);
    await this.locks.forceRelease(key, { token: holder.token, reason: 'a test' });
  }

  /** Reads, thinks and writes, as most work does. Now and then it looks whether it still has the lock. */
  async #work(call: Call, lease: Lease): Promise<void> {
    const { bank, story } = this.around;
    const { dice } = this.machine;
    call.begun += 1;
    this.#isOurs(lease);
    this.#lookAtTheEnd(lease);
    try {
      const version = await bank.read(this.machine, lease.qualifiedKey);
      for (let steps = dice.pick([1, 1, 2, 4]); steps > 0; steps -= 1) {
        await this.machine.sleep(dice.between(0, (story.ttlMs * story.workShare) / steps));
        if (dice.chance(0.5)) this.#isOurs(lease);
      }
      if (dice.chance(0.1)) throw new Declined();
      if (dice.chance(0.2)) return; // what it does, it does elsewhere
      await bank.write(this.machine, lease, version);
    } catch (error) {
      if (error instanceof BankTimeout || error instanceof ConnectionLost) throw new Declined();
      throw error;
    }
  }

  /** The moment at which the server may give the lock to another owner is the one at which a wrong deadline shows. */
  #lookAtTheEnd(lease: Lease): void {
    const { machine } = this;
    const { life } = machine;
    const { witness, lockServer } = this.around;
    lockServer.looks.set(lease.ownerId, () => {
      if (machine.life !== life || machine.isStopped) return;
      machine.world.machine = machine;
      const { state, remainingMs } = lease;
      const isInDoubt = state.kind === 'uncertain' && state.doubt === 'clocks'; // it has slept, and knows that it may be late
      const knows = remainingMs === 0 || isInDoubt || this.#isExcused(lease);
      witness.expect(
        knows,
        'a lease ends for its holder before it ends in the store',
        () => `${lease.qualifiedKey}: ${Math.round(remainingMs)} ms seemed to be left`,
      );
    });
  }

  /** The server has forgotten the lock, or an operator has force-released it. */
  #isExcused({ token }: Lease): boolean {
    const { failovers, freedByHand } = this.around.lockServer;
    return failovers > 0 || freedByHand.has(token);
  }

  /** If the core says that the lock is held, it has to be. */
  #isOurs(lease: Lease): void {
    const { lockServer, witness, story } = this.around;
    lease.assertHeld();
    const isOurs = this.#isExcused(lease) || lockServer.belongsTo(lease.qualifiedKey, lease.ownerId);
    witness.expect(isOurs, 'an acquired lease is held in the store', () => lease.qualifiedKey);
    const notifiedAtMs = Math.max(
      lockServer.lossReportedAtMs.get(lease.ownerId) ?? Infinity,
      this.machine.wokeAtMs,
    );
    const isNews = witness.world.nowMs - notifiedAtMs < story.latencyMs * 4;
    witness.expect(
      isNews || notifiedAtMs === Infinity,
      'who has lost the lock learns of it at the next renewal',
      () => lease.qualifiedKey,
    );
  }
}

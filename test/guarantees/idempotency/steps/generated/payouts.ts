// Generates payouts to several sellers in parallel branches, and compares the money of each seller with a model. Most branches
// read before their steps, and all requests take random times.
import {
  type Attempt,
  CurrentAttempt,
  Idempotent,
  Locked,
  type UnfinishedCall,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import {
  idempotencyOf,
  commitMarkerDatabasesOf,
} from '../../../../../libs/distributed-lock/test/step-internals.js';
import { Dice } from '../../../../../simulation/world/dice.js';
import { limiter } from '../limiter.js';
import { type Books, LEASE_MS, World } from './world.js';

const ROUNDS = 6;
/** The duration of a slow read. It exceeds the time for which a rerun waits for a branch to reach its step. */
const SLOW_READ_MS = 6_000;

function generateProgram(dice: Dice) {
  return {
    sellers: dice.pick([2, 3, 5]),
    limit: dice.pick([100, 100, 1, 2, 3]),
    /**
     * How the method awaits its parallel branches. `all` uses `Promise.all()`. The other two wait until all branches
     * have ended, and then throw the first branch's error (`first error`) or a new one (`own error`).
     */
    join: dice.pick(['all', 'all', 'first error', 'own error'] as const),
    reserves: dice.chance(0.3),
    readsFirst: dice.chance(0.7),
    readsBeforeBooking: dice.chance(0.3),
    /**
     * What changes after the first attempt. `name`: a deploy renames a step. `seller`: one seller in the data is
     * replaced by another.
     */
    change: dice.pick(['nothing', 'nothing', 'nothing', 'name', 'seller'] as const),
  };
}

export class PayoutScenario {
  readonly program: ReturnType<typeof generateProgram>;
  readonly world: World;
  readonly violations = new Set<string>();
  readonly seen = new Set<string>();
  readonly #dice: Dice;
  #hasChanged = false;
  #limit: number;
  /** The sellers for which a transaction has begun. */
  readonly #begun = new Set<string>();

  constructor(seed: number, changes: object = {}) {
    this.#dice = new Dice(seed);
    this.program = { ...generateProgram(this.#dice), ...changes };
    this.world = new World(this.#dice);
    this.#limit = this.program.limit;
  }

  async run(): Promise<void> {
    const { world, program } = this;
    const locks = LockTesting.install({
      clock: world.clock,
      namespace: 'shop',
      idempotency: { store: world.store(), defaults: { leaseMs: LEASE_MS, maxAttempts: 100 } },
    });
    commitMarkerDatabasesOf(locks.runtime).add(world.database());
    const calls = idempotencyOf(locks)!.service;
    const payouts = this.#compile();
    world.faultRate = this.#dice.pick([0.02, 0.05, 0.1]);
    await world.drive('pay out', payouts.run('1'));
    // Simulate the renamed step or replaced seller only if a seller has been paid, because the change targets the first
    // paid seller.
    const isChanged = program.change !== 'nothing' && world.payees.length > 0;
    this.#hasChanged = isChanged;
    const recover = async (rounds: number) => {
      let listed = await calls.unfinished();
      for (let round = 0; round < rounds && listed.length > 0; round += 1) {
        await world.clock.advance(2 * LEASE_MS);
        await world.drive('recover', LockTesting.recover());
        listed = await calls.unfinished();
      }
      return listed;
    };
    await recover(this.#dice.pick([2, 4]));
    world.faultRate = 0;
    let listed = await recover(ROUNDS);
    if (!isChanged && listed.some((call) => this.#fillsAllSlots(call))) {
      this.seen.add('overtaken');
      world.trace.push('deploy, without the limit');
      this.#limit = Infinity;
      listed = await recover(ROUNDS);
    }
    this.#check(listed.map(({ reason }) => String(reason)));
  }

  stop(): Promise<unknown> {
    return this.world.drive('stop', LockTesting.uninstall());
  }

  #check(reasons: string[]): void {
    const { world, program } = this;
    const [paid, booked] = [world.payees.toSorted(), world.books.payees.toSorted()];
    world.trace.push(`listed: ${reasons.join()}; paid: ${paid.join()}; booked: ${booked.join()}`);
    for (const reason of reasons) this.seen.add(reason);
    const expect = (holds: boolean, rule: string) => holds || this.violations.add(rule);
    expect(new Set(paid).size === paid.length, 'a seller is paid once');
    expect(new Set(booked).size === booked.length, 'a seller is booked once');
    expect(!paid.includes('substitute'), 'nothing is sent in place of a step that was sent');
    if (reasons.length === 0) {
      expect(paid.join() === booked.join(), 'each transfer is booked');
      expect([0, program.sellers].includes(paid.length), 'a payout that has begun pays all sellers');
    } else expect(this.#hasChanged, `a payout that calls the same steps ends, and not as ${reasons[0]}`);
    expect(!reasons.includes('undefined'), 'each call ends, or is listed with a reason');
  }

  /**
   * Detects the one case in which the library stops a rerun as changed code, although the code is the same. The first
   * run went on after a branch had failed, and began a later branch. In the rerun, the earlier, incomplete branches
   * fill all slots of the concurrency limiter, so that later branch is not reached. See stopped-reruns.spec.ts.
   */
  #fillsAllSlots({ steps }: UnfinishedCall): boolean {
    const { join, sellers, limit } = this.program;
    const names = Array.from({ length: sellers }, (_, index) => `seller ${index}`);
    const last = names.findLastIndex((seller) => this.#begun.has(seller) || `transfer ${seller}` in steps);
    const incomplete = names
      .slice(0, Math.max(last, 0))
      .filter((seller) => !this.world.books.payees.includes(seller));
    return join !== 'all' && incomplete.length >= limit;
  }

  #compile() {
    const { world, program } = this;
    const sleep = (ms: number) => new Promise<void>((resolve) => world.clock.schedule(ms, resolve));
    const pause = () => sleep(this.#dice.pick([1, 10, 50, 300]));
    const read = async () => {
      await (this.#dice.chance(world.faultRate) ? sleep(SLOW_READ_MS) : pause());
      await world.callOutside('read');
    };
    const rules = { onUnknown: 'rerun', keyTtlMs: Infinity } as const;
    const send = (request: { amount: number; card: string }, key: string) =>
      pause().then(() => world.send(request, key, true, []));
    const newLimiter = () => limiter(this.#limit);

    const pay = async ({ step, transaction }: Attempt, seller: string) => {
      if (program.readsFirst) await read();
      const isChanged = this.#hasChanged && seller === world.payees[0];
      const card = isChanged && program.change === 'seller' ? 'substitute' : seller;
      if (program.reserves) await transaction(`reserve ${seller}`, () => void this.#begun.add(seller));
      await step(`${isChanged ? 'pay' : 'transfer'} ${card}`, { amount: 1, card }, send, rules);
      if (program.readsBeforeBooking) await read();
      const book = async (books: Books) => {
        await world.callOutside('insert');
        books.payees = [...books.payees, card];
      };
      await transaction(`book ${seller}`, book);
    };

    class Payouts {
      @Idempotent('payout:<id>', { recover: true })
      @Locked('payout:<id>', { ttlMs: LEASE_MS })
      async run(id: string, @CurrentAttempt() attempt?: Attempt) {
        const limit = newLimiter();
        const branches = Array.from({ length: program.sellers }, (_, index) =>
          limit(() => pay(attempt!, `seller ${index}`)),
        );
        if (program.join === 'all') return void (await Promise.all(branches));
        const failed = (await Promise.allSettled(branches)).find((one) => one.status === 'rejected');
        if (failed)
          throw program.join === 'first error' ? failed.reason : new Error(`payout ${id} has failed`);
      }
    }
    return new Payouts();
  }
}

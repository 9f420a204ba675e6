// Generates payouts to several sellers in parallel branches, and compares the money of each seller with a model. The branches read
// before their steps, and all requests take random times.
import { type Attempt, CurrentAttempt, Idempotent, Locked } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { idempotencyOf, markerDatabasesOf } from '../../../../libs/distributed-lock/test/step-internals.js';
import { Dice } from '../../../../simulation/world/dice.js';
import { limiter } from '../limiter.js';
import { type Books, LEASE_MS, World } from './world.js';

const ROUNDS = 8;

function generateProgram(dice: Dice) {
  return {
    sellers: dice.pick([2, 3, 5]),
    limit: dice.pick([100, 100, 1, 2, 3]),
    /** The last two let the other branches go on after an error. */
    join: dice.pick(['all', 'all', 'first error', 'own error'] as const),
    reserves: dice.chance(0.3),
    readsBeforeBooking: dice.chance(0.3),
    /** What changes after the first attempt: a deploy renames a step, or the data has another seller in place of one. */
    change: dice.pick(['nothing', 'nothing', 'nothing', 'name', 'seller'] as const),
    strict: dice.pick(['0.5', '0.6', '0.6'] as const),
  };
}

export class PayoutScenario {
  readonly program: ReturnType<typeof generateProgram>;
  readonly world: World;
  readonly violations = new Set<string>();
  readonly seen = new Set<string>();
  readonly #dice: Dice;
  #hasChanged = false;
  /** True if a branch has failed outside its step, while a concurrency limit could start the next one. */
  #wasOvertaken = false;
  /** The reads of reruns whose failure `Promise.allSettled()` has hidden. */
  #hiddenFailures = 0;
  #runs = 0;
  #hasOverlapped = false;

  constructor(seed: number, changes: object = {}) {
    this.#dice = new Dice(seed);
    this.program = { ...generateProgram(this.#dice), ...changes };
    this.world = new World(this.#dice);
  }

  async run(): Promise<void> {
    const { world, program } = this;
    const locks = LockTesting.install({
      clock: world.clock,
      namespace: 'shop',
      strict: program.strict,
      idempotency: { store: world.store(), defaults: { leaseMs: LEASE_MS, maxAttempts: 100 } },
    });
    markerDatabasesOf(locks.fences).add(world.database());
    const calls = idempotencyOf(locks)!.service;
    const payouts = this.#compile();
    world.faultRate = this.#dice.pick([0.02, 0.05, 0.1]);
    await world.drive('pay out', payouts.run('1'));
    // The changed seller is the first that was paid. Only `strict` stops such a rerun.
    const isChanged = program.change !== 'nothing' && program.strict === '0.6' && world.payees.length > 0;
    this.#hasChanged = isChanged;
    let listed = await calls.unfinished();
    for (let round = 0; round < ROUNDS && listed.length > 0; round += 1) {
      if (round === 2) world.faultRate = 0;
      await world.clock.advance(2 * LEASE_MS);
      await world.drive('recover', LockTesting.recover());
      listed = await calls.unfinished();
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
    } else if (this.#looksLikeOtherPath) this.seen.add('ambiguous');
    else expect(this.#hasChanged, `a payout that calls the same steps ends, and not as ${reasons[0]}`);
    expect(!reasons.includes('undefined'), 'each call ends, or is listed with a reason');
  }

  /** The two cases in which the same code cannot be told from other code. ADR 39 describes them. */
  get #looksLikeOtherPath(): boolean {
    return this.#wasOvertaken || this.#hiddenFailures > Number(this.#hasOverlapped);
  }

  #compile() {
    const { world, program } = this;
    const pause = () =>
      new Promise<void>((resolve) => world.clock.schedule(this.#dice.pick([1, 10, 50, 300]), resolve));
    const read = () =>
      pause()
        .then(() => world.callOutside('read'))
        .catch((error: unknown) => {
          if (this.#runs > 1 && program.join !== 'all') this.#hiddenFailures += 1;
          throw error;
        });
    let sending = 0;
    const countRun = () => (this.#runs += 1);
    const rules = { onUnknown: 'rerun', keyTtlMs: Infinity } as const;
    const send = async (request: { amount: number; card: string }, key: string) => {
      this.#hasOverlapped ||= (sending += 1) > 1;
      await pause();
      sending -= 1;
      return world.send(request, key, true, []);
    };
    const noteFailure = (error: unknown) => {
      this.#wasOvertaken ||= program.join !== 'all' && program.limit < program.sellers;
      throw error;
    };

    const pay = async ({ step, transaction }: Attempt, seller: string) => {
      await read().catch(noteFailure);
      const isChanged = this.#hasChanged && seller === world.payees[0];
      const card = isChanged && program.change === 'seller' ? 'substitute' : seller;
      if (program.reserves) await transaction(`reserve ${seller}`, () => seller).catch(noteFailure);
      await step(`${isChanged ? 'pay' : 'transfer'} ${card}`, { amount: 1, card }, send, rules);
      if (program.readsBeforeBooking) await read().catch(noteFailure);
      const book = async (books: Books) => {
        await world.callOutside('insert');
        books.payees = [...books.payees, card];
      };
      await transaction(`book ${seller}`, book).catch(noteFailure);
    };

    class Payouts {
      @Idempotent('payout:<id>', { recover: true })
      @Locked('payout:<id>', { ttlMs: LEASE_MS })
      async run(id: string, @CurrentAttempt() attempt?: Attempt) {
        countRun();
        const limit = limiter(program.limit);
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

import { hasCode } from '../../libs/distributed-lock/src/core/index.js';
import type { LockService } from '../../libs/distributed-lock/src/locks/index.js';
import type {
  Attempt,
  IdempotencyService,
  IdempotencyServiceOptions,
} from '../../libs/distributed-lock/src/idempotency/index.js';
import type { Machine } from './machine.js';
import { ROUND_TRIPS } from './network.js';
import type { Caller, Surroundings } from './surroundings.js';
import { Declined, type Call } from './witness.js';

/** How an attempt has ended, as far as that can be known. */
type End = 'unknown' | 'failed' | 'done';

/** What has been tried for one payment, on all machines. */
const attempts = new WeakMap<Surroundings, Map<string, End[]>>();

/** Users who pay, often twice. */
export class Payments {
  readonly #service: IdempotencyService;
  /** Payments of which the server did not say whether it has written down how they ended. */
  readonly #unconfirmed = new Set<string>();

  constructor(
    private readonly around: Surroundings,
    private readonly machine: Machine,
    private readonly locks: LockService,
    make: (options: IdempotencyServiceOptions) => IdempotencyService,
  ) {
    this.#service = make({
      store: around.recordServer.for(machine),
      defaults: { leaseMs: Math.max(100, around.story.ttlMs), outageWaitMs: around.story.outageWaitMs },
      onEvent: (event) => {
        if (event.type === 'store-unanswered' && event.step === 'settle') this.#unconfirmed.add(event.key);
      },
    });
  }

  next(call: Caller): Promise<void> {
    const { world } = this.around.witness;
    const { ttlMs, onCrash } = this.around.story;
    // A late owner settles a stopped payment, which only later retries notice.
    const age = onCrash === 'stop' ? this.machine.dice.pick([0, 0, 1, 2, 3]) : 0;
    // All customers pay the same few bills at about the same time.
    const bill = `bill:${Math.floor(world.nowMs / (ttlMs * 1.5)) - age}:${Math.floor(this.machine.dice.next() * 2)}`;
    return call(`runOnce(${bill})`, (one) => this.#pay(one, bill));
  }

  async #pay(call: Call, bill: string): Promise<void> {
    const { witness, recordServer, story } = this.around;
    const id = JSON.stringify([bill, null, null]).replace(/ /g, '');
    let own: string | undefined;
    const waitMs = this.machine.dice.pick([0, 1_000, 10_000]);
    const { clock } = this.machine;
    const startedAtMs = clock.monotonicMs();
    const options = {
      waitMs,
      steps: story.paysAsMethod ? ('forbidden' as const) : undefined,
      onCrash: story.onCrash === 'stop' ? undefined : story.onCrash,
      around: story.paysUnderLock ? (work: () => Promise<string>) => this.#underLock(id, work) : undefined,
    };
    const returned = await this.#service
      .runOnce(bill, options, async (attempt) => {
        own = await this.#work(call, bill, attempt);
        return own;
      })
      .catch((error: unknown) => {
        // Only the claim waits. A command that follows it does not.
        if (hasCode(error, 'STORE_UNAVAILABLE') && String(error).includes('was done before'))
          witness.expectPatience(call, clock.monotonicMs() - startedAtMs);
        throw error;
      });
    const isWritten = own === undefined || !this.#unconfirmed.has(bill);
    const result = recordServer.resultOf(id);
    witness.expect(
      !isWritten || result === JSON.stringify(returned),
      'every retry gets the same result',
      () => `${call.who} got ${JSON.stringify(returned)} for ${bill}, and the record says ${result}`,
    );
  }

  /** A record that is held during the wait would need an operator if this process died. */
  #underLock(id: string, work: () => Promise<string>): Promise<string> {
    const { witness, recordServer, story } = this.around;
    const mustFree = story.onCrash !== 'rerun' && witness.isCalm;
    const ownerId = recordServer.ownerOf(id);
    const check = this.machine.clock.schedule(story.latencyMs * ROUND_TRIPS * 4, () =>
      witness.expect(
        !mustFree || recordServer.ownerOf(id) !== ownerId,
        'a call that only waits for its lock needs no operator',
        () => id,
      ),
    );
    return this.locks.withLock('till', {}, () => (check.cancel(), work())).finally(() => check.cancel());
  }

  async #work(call: Call, bill: string, attempt: Attempt): Promise<string> {
    const { witness, story } = this.around;
    const { dice } = this.machine;
    call.begun += 1;
    const { id, ownerId } = attempt as Attempt & { readonly id: string; readonly ownerId: string };
    this.around.recordServer.noteBegun(id, ownerId);
    const ends = this.#endsOf(bill);
    const isFirst = ends.every((end) => end === 'failed');
    witness.expect(
      isFirst || attempt.takenOver,
      'who repeats a payment knows it',
      () => `${bill}: ${ends.join()}`,
    );
    witness.expect(
      isFirst || story.onCrash === 'rerun',
      'without onCrash "rerun", nothing is done twice',
      () => bill,
    );
    const mine = ends.push('unknown') - 1;
    for (let steps = dice.pick([1, 2, 4]); steps > 0; steps -= 1) {
      await this.machine.sleep(dice.between(0, (story.ttlMs * story.workShare) / steps));
      if (dice.chance(0.5)) this.#isOurs(bill, attempt);
    }
    if (dice.chance(0.15)) {
      ends[mine] = 'failed';
      throw new Declined();
    }
    ends[mine] = 'done';
    return `paid by ${this.machine.name} #${attempt.attempt}`;
  }

  #isOurs(bill: string, attempt: Attempt): void {
    const { recordServer, witness } = this.around;
    const { id, ownerId } = attempt as Attempt & { readonly id: string; readonly ownerId: string };
    attempt.assertOwned();
    witness.expect(
      recordServer.belongsTo(id, ownerId),
      'one attempt at a time works on a payment',
      () => bill,
    );
  }

  #endsOf(bill: string): End[] {
    const all = attempts.get(this.around) ?? new Map<string, End[]>();
    attempts.set(this.around, all);
    const ends = all.get(bill) ?? [];
    all.set(bill, ends);
    return ends;
  }
}

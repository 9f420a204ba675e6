import { IdempotencyService } from '../../libs/distributed-lock/src/idempotency/index.js';
import { hasCode, currentExecution } from '../../libs/distributed-lock/src/core/index.js';
import { LockService } from '../../libs/distributed-lock/src/locks/index.js';
import { TickQueue, type Tick, JobBody } from '../../libs/distributed-lock/src/jobs/scheduling/index.js';
import type { Machine } from './machine.js';
import { watch } from './process.js';
import type { Surroundings } from './surroundings.js';
import type { Call } from './witness.js';

const INVOICES = 4;
const REMEMBER_MS = 86_400_000;

/** What has really become of a tick, on all machines. */
interface TickHistory {
  hasBegun: boolean;
  /** A run has reached its end, or has failed for a reason other than a shutdown. */
  hasEnded: boolean;
}

/** Replicas that run a scheduled job and serve nested calls, while they are shut down and replaced. simulation/ticks covers recovery. */
export class Deployment {
  readonly #ticks = new Map<string, TickHistory>();

  constructor(private readonly around: Surroundings) {}

  start(machine: Machine): void {
    new Replica(this.around, machine, (plannedAt) => this.#historyOf(plannedAt)).start();
  }

  /** Called when everything has ended. */
  audit(): void {
    const { witness, lockServer, story } = this.around;
    // A job that must not run twice writes `done` before its body.
    const marker = story.onCrash === 'rerun' ? 'done' : 'succeeded';
    for (const [key, { hasEnded }] of this.#ticks) {
      witness.expect(
        hasEnded || !lockServer.grantOf(`${key} ${marker}`),
        'a run that was cut short is not done',
        () => key,
      );
    }
  }

  #historyOf(plannedAt: Date): TickHistory {
    const key = `payouts @ ${plannedAt.toISOString()}`;
    const history = this.#ticks.get(key) ?? { hasBegun: false, hasEnded: false };
    this.#ticks.set(key, history);
    return history;
  }
}

class Replica {
  readonly #locks: LockService;
  readonly #records: IdempotencyService;
  readonly #queue = new TickQueue();
  readonly #everyMs: number;
  /** On the machine's monotonic clock. */
  #graceEndsAtMs = Infinity;

  constructor(
    private readonly around: Surroundings,
    private readonly machine: Machine,
    private readonly historyOf: (plannedAt: Date) => TickHistory,
  ) {
    const {
      story: { ttlMs, outageWaitMs },
      lockServer,
      recordServer,
    } = around;
    const { clock, name } = machine;
    this.#everyMs = Math.max(2 * ttlMs, 2_000);
    this.#locks = new LockService({
      stores: { default: lockServer.for(machine) },
      clock,
      name,
      defaults: { ttlMs, outageWaitMs },
    });
    this.#records = new IdempotencyService({
      store: recordServer.for(machine),
      clock,
      locks: this.#locks,
      defaults: { leaseMs: 2 * ttlMs },
    });
  }

  start(): void {
    void this.#schedule();
    void this.#shutDown();
    for (let user = 0; user < this.around.story.users; user += 1) void this.#serve();
  }

  /** False if nothing new may start after the pause. */
  async #pause(ms: number): Promise<boolean> {
    await this.machine.sleep(ms);
    return this.around.witness.world.nowMs < this.around.story.calmAtMs;
  }

  #call(what: string, work: (call: Call) => Promise<void>): Promise<void> {
    const { name: who, life } = this.machine;
    return watch(this.around.witness, { who, life, what, begun: 0 }, work);
  }

  #tick(): Tick {
    const slot = Math.floor(this.machine.clock.wallMs() / this.#everyMs);
    return {
      name: 'payouts',
      plannedAt: new Date(slot * this.#everyMs),
      rememberMs: REMEMBER_MS,
      origin: 'timer',
      reruns: this.around.story.onCrash === 'rerun',
    };
  }

  async #schedule(): Promise<void> {
    while (await this.#pause(this.#everyMs * 1.02 - (this.machine.clock.wallMs() % this.#everyMs)))
      this.#run(this.#tick());
  }

  #run(tick: Tick): void {
    const locks = this.#locks;
    const history = this.historyOf(tick.plannedAt);
    const options = { waitMs: Infinity, signal: locks.runtime.lifecycle.closing };
    void this.#call(`the tick of ${tick.plannedAt.toISOString()}`, () =>
      this.#queue.run(locks, tick, () => {
        const body = currentExecution()?.scheduledRun?.body as JobBody;
        return locks
          .withLock('payouts', options, (lease) =>
            body.run(
              lease,
              () => this.#payAll(tick, history),
              () => undefined,
            ),
          )
          .catch((error: unknown) => {
            body.throwIfNotStarted();
            throw error;
          });
      }),
    );
  }

  async #payAll({ plannedAt }: Tick, history: TickHistory): Promise<void> {
    const { witness, lockServer, story } = this.around;
    const key = `payouts @ ${plannedAt.toISOString()}`;
    if (story.onCrash === 'rerun')
      witness.expect(
        !witness.hasNoFaults || !lockServer.grantOf(`${key} done`),
        'a tick that is done does not run again',
        () => key,
      );
    else
      witness.expect(
        !history.hasBegun ||
          story.faults['server-restarts'] !== undefined ||
          story.faults['server-fails-over'] !== undefined,
        'an interrupted tick runs again only with "rerun", unless the lock server loses data',
        () => key,
      );
    history.hasBegun = true;
    try {
      for (let invoice = 0; invoice < INVOICES; invoice += 1) {
        const id = `${plannedAt.getTime()}:${invoice}`;
        await this.#records.runOnce(`payout:${id}`, { onCrash: story.onCrash }, () =>
          this.#locks.withLock(`invoice:${id}`, { waitMs: 2 * story.ttlMs }, () => this.#work()),
        );
      }
      history.hasEnded = true;
    } catch (error) {
      const isInGrace = this.machine.clock.monotonicMs() < this.#graceEndsAtMs - 1;
      witness.expect(
        !isInGrace || !witness.hasNoFaults,
        'without a fault, only the end of the grace period stops a run',
        () => String(error),
      );
      if (!witness.hasNoFaults && !hasCode(error, 'SHUTTING_DOWN')) history.hasEnded = true;
      throw error;
    }
  }

  /** Each request has an effect, and then needs a lock that is often busy. */
  async #serve(): Promise<void> {
    const { dice } = this.machine;
    while (await this.#pause(dice.between(0, this.#everyMs))) {
      const key = `order:${Math.floor(dice.next() * 1_000)}`;
      await this.#call(`runOnce(${key})`, (call) =>
        this.#records.runOnce(key, {}, async () => {
          call.begun += 1;
          await this.#work();
          await this.#locks.withLock('ledger', { waitMs: 0 }, () => this.#work());
        }),
      );
    }
  }

  #work(): Promise<void> {
    const { ttlMs, workShare } = this.around.story;
    return this.machine.sleep(this.machine.dice.between(0, (ttlMs * workShare) / INVOICES));
  }

  async #shutDown(): Promise<void> {
    const { machine, around } = this;
    const { ttlMs, graceShare = 0 } = around.story;
    if (!(await this.#pause(machine.dice.between(0, 3 * this.#everyMs)))) return;
    const graceMs = ttlMs * graceShare;
    this.#graceEndsAtMs = machine.clock.monotonicMs() + graceMs;
    await this.#call(`shutdown(${Math.round(graceMs)} ms)`, async () => {
      await Promise.all([this.#locks.close(graceMs), this.#records.close({ graceMs })]);
    });
    machine.deliver(0, () => around.kill(machine, 1));
  }
}

// An operator pauses the job, runs it by hand and resumes it, while the faults strike.
import type { ScheduledJobs } from 'nestjs-distributed-lock';

import { Dice, seedOf } from '../world/dice.js';
import type { Cluster, Replica } from './cluster.js';
import type { Ledger } from './ledger.js';
import { billingTicksOf, type TickStory } from './story.js';
import type { VirtualTime } from './time.js';

/** A replica may have read the note just before the pause was written. */
const IN_FLIGHT_MS = 10;
/** How long before its planned time a tick may start, on a replica whose clock is ahead. */
const MAX_SKEW_MS = 4_500;

export class PausingOperator {
  /** When `pause()` returned, and when `resume()` was first called. */
  #pausedAtMs = Infinity;
  #resumedAtMs = Infinity;
  #skewMs = 0;

  constructor(
    private readonly time: VirtualTime,
    private readonly cluster: Cluster,
    private readonly story: TickStory,
    private readonly ledger: Ledger,
  ) {}

  plan(): void {
    const { time, cluster, ledger } = this;
    const dice = new Dice(seedOf(this.story.seed, 2));
    const script = cluster.boot(0, true);
    const log = (text: unknown): void => ledger.log(text);
    const pauseInMs = 200 + dice.below(dice.pick([4_000, 30_000]));
    this.#skewMs = script.skewMs;
    time.after(pauseInMs, script, () =>
      script.jobs?.pause('billing').then(() => (this.#pausedAtMs = time.nowMs), log),
    );
    time.after(pauseInMs + 6_000 + dice.below(30_000), script, () => {
      this.#resumedAtMs = time.nowMs;
      return script.jobs?.resume('billing').catch(log);
    });
    for (let presses = dice.below(3); presses > 0; presses -= 1)
      time.after(dice.below(60_000), undefined, () => this.#runNow(dice.pick(cluster.up), dice.chance(0.5)));
    ledger.beforeRun = (tickMs) => this.#checkStart(tickMs);
  }

  /** The ticks that a replica has marked as skipped, and those that nothing but the pause can have dropped. */
  skippedTicks(): number[] {
    const { story, ledger } = this;
    const runsEachTick = story.schedule !== 'interval' && !story.lock.onBusy;
    return billingTicksOf(story).filter(
      (ms) => ledger.skipped.has(ms) || (runsEachTick && this.#isPlannedInPause(ms) && !ledger.runs.has(ms)),
    );
  }

  #runNow(replica: Replica | undefined, confirmed: boolean): void {
    if (!replica?.obeysPauses || this.ledger.runningByHand.has(replica)) return;
    this.ledger.runningByHand.add(replica);
    this.time.after(0, replica, async () => {
      const error = await (replica.jobs as ScheduledJobs).runNow('billing', { confirmed }).catch(String);
      this.ledger.log(error ?? 'has run the job by hand');
      this.ledger.runningByHand.delete(replica);
    });
  }

  #checkStart(tickMs: number): void {
    const { ledger, story } = this;
    const { nowMs } = this.time;
    const replica = this.time.current as Replica;
    if (!replica.obeysPauses || this.ledger.runningByHand.has(replica)) return;
    // A retry belongs to a run that has started. A frozen replica may have read the note before the pause.
    const mayBeRetry = story.retryMs !== null && ledger.runs.has(tickMs);
    if (mayBeRetry || replica.pausedUntilMs > nowMs - IN_FLIGHT_MS) return;
    ledger.expect(
      nowMs < this.#pausedAtMs + IN_FLIGHT_MS || nowMs >= this.#resumedAtMs,
      'no tick starts in a pause',
    );
    ledger.expect(!this.#isPlannedInPause(tickMs), 'no tick of a pause runs after it');
  }

  #isPlannedInPause(tickMs: number): boolean {
    return (
      tickMs > this.#pausedAtMs + MAX_SKEW_MS + IN_FLIGHT_MS && tickMs < this.#resumedAtMs + this.#skewMs
    );
  }
}

// Plays a story: faults strike a billing job, and an operator repairs what is listed. Checks these invariants:
//
// - Each tick that began is done, or is listed and can be repeated.
// - No tick is `running` without a holder.
// - No completed `perTick` call runs again, or is rejected.
// - Without `onCrash: 'rerun'`, only an operator runs a tick or a crashed call again, and finds each such call listed.
// - A repeat that has not succeeded is in the history.
// - No replica of this release starts a tick in a pause, or runs a tick of the pause after it.
// - A tick that a pause has skipped can be repeated.
import type { IdempotencyService, JobHistory, ScheduledJobs } from 'nestjs-distributed-lock';

import { Cluster, type Releases, type Replica } from './cluster.js';
import { Ledger } from './ledger.js';
import { PausingOperator } from './pauses.js';
import {
  billingTicksOf,
  CUSTOMERS,
  FIRST_TICK_MS,
  HOUR_MS,
  MINUTE_MS,
  PERIOD_MS,
  type TickStory,
} from './story.js';
import type { VirtualTime } from './time.js';

/** Longer than any lease, backoff, or wait for a slower replica. */
const QUIET_MS = 70_000;

/** @param releases each replica runs one of them, and the operator runs the first */
export async function play(time: VirtualTime, releases: Releases, story: TickStory): Promise<Ledger> {
  time.reset(FIRST_TICK_MS - 15_000, story.seed);
  const ledger = new Ledger(time, story);
  const cluster = new Cluster(time, releases, story, ledger);
  for (let index = 0; index < story.replicas; index += 1) cluster.boot(index * 2_000);
  await time.advance(10_000);
  if (cluster.up.length === 0) throw new Error(`No replica has booted.\n${ledger.timeline.join('\n')}`);
  const pauses = new PausingOperator(time, cluster, story, ledger);
  if (story.hasPauses) pauses.plan();
  await cluster.suffer(story.faults, QUIET_MS);
  ledger.beforeRun = undefined;

  // A script, so that looking at a tick does not recover it.
  const script = cluster.boot(0, true);
  ledger.runningByHand.add(script);
  await time.advance(1_000);
  const operator = new Operator(time, script, story, ledger);
  ledger.failsAt = null;
  await operator.repeatSkipped(pauses.skippedTicks());
  if ((await operator.audit()).length === 0) return ledger;
  if (story.isRepairLate) {
    // The markers of a daily tick expire, and a frequent tick is no longer among the latest ten.
    const downMs = story.schedule === 'daily' ? 23.5 * HOUR_MS : 11 * PERIOD_MS;
    cluster.restart(downMs);
    script.pausedUntilMs = time.nowMs + downMs;
    await time.advance(downMs);
    await cluster.suffer([], QUIET_MS);
  }

  const [tickMs] = await operator.audit();
  const [replica] = cluster.up;
  if (tickMs !== undefined && replica && story.repairFaults.length > 0) {
    const before = { runs: ledger.runs.get(tickMs), ms: time.nowMs - 10_000 };
    time.after(3_000, replica, async () => {
      ledger.runningByHand.add(replica);
      await repeat(replica.jobs as ScheduledJobs, tickMs).catch((error) => ledger.log(error));
      ledger.runningByHand.delete(replica);
    });
    await cluster.suffer(story.repairFaults, QUIET_MS);
    if ((await operator.audit()).includes(tickMs) && ledger.runs.get(tickMs) !== before.runs) {
      const { runs } = await operator.history();
      ledger.expect(
        runs.some(
          ({ plannedAt, endedAt }) => plannedAt.getTime() === tickMs && endedAt.getTime() > before.ms,
        ),
        'a repeat that has not succeeded is in the history',
      );
    }
  }
  await operator.repairAll();
  return ledger;
}

/** Repeats a tick, and confirms that if it is asked to. */
async function repeat(jobs: ScheduledJobs, tickMs: number): Promise<void> {
  await jobs.repeat('billing', new Date(tickMs)).catch((error: unknown) => {
    if (!String(error).includes('confirmed: true')) throw error;
    return jobs.repeat('billing', new Date(tickMs), { confirmed: true });
  });
}

/** Uses only the public methods of `ScheduledJobs`. */
class Operator {
  constructor(
    private readonly time: VirtualTime,
    private readonly script: Replica,
    private readonly story: TickStory,
    private readonly ledger: Ledger,
  ) {}

  history(): Promise<JobHistory> {
    return this.#ask((jobs) => jobs.history('billing'));
  }

  /** Checks the ticks that are not listed, and returns the others. */
  async audit(): Promise<number[]> {
    const { ledger } = this;
    const listed = (await this.history()).unresolvedTicks.map(({ plannedAt }) => plannedAt.getTime());
    const ticks = billingTicksOf(this.story);
    for (const tickMs of ticks.filter((ms) => !listed.includes(ms))) {
      ledger.expect(
        !ledger.runs.has(tickMs) || ledger.isBilled(tickMs),
        'a tick that began is done or listed',
      );
      // The rejection of a repeat is the only place that names the state of any tick.
      const rejection = await this.#ask((jobs) => jobs.repeat('billing', new Date(tickMs))).catch(String);
      ledger.expect(!rejection?.includes('still running'), 'no tick is running without a holder');
    }
    return ticks.filter((ms) => listed.includes(ms));
  }

  async repairAll(): Promise<void> {
    for (const tickMs of await this.audit()) await this.#repair(tickMs, 'a listed tick can be repeated');
    this.ledger.expect((await this.audit()).length === 0, 'a repeated tick leaves the list');
  }

  /** A skipped tick that has run since is left to {@link audit}. */
  async repeatSkipped(ticks: readonly number[]): Promise<void> {
    for (const tickMs of ticks.filter((ms) => !this.ledger.runs.has(ms)))
      await this.#repair(tickMs, 'a skipped tick can be repeated');
  }

  async #repair(tickMs: number, invariant: string): Promise<void> {
    const attempt = (): Promise<string | void> => this.#ask((jobs) => repeat(jobs, tickMs)).catch(String);
    let error = await attempt();
    if (error?.includes('Try again later')) error = await this.time.advance(1_000).then(attempt);
    // A repeat ends at the first stopped call, or names all of them.
    for (let round = 0; error && round < CUSTOMERS && (await this.#forgetStoppedCalls()); round += 1)
      error = await attempt();
    if (error) this.ledger.log(error);
    this.ledger.expect(!error && this.ledger.isBilled(tickMs), invariant);
  }

  /** Frees the stopped calls that a retry has named. Returns false if none is listed. */
  #forgetStoppedCalls(): Promise<boolean> {
    const records = this.script.records as IdempotencyService;
    return this.#ask(async () => {
      const stopped = (await records.unfinished()).filter(({ reason, key }) => reason === 'crashed' && key);
      for (const call of stopped) {
        await records.forget(call);
        this.ledger.onForgotten(call.key);
      }
      return stopped.length > 0;
    });
  }

  async #ask<T>(question: (jobs: ScheduledJobs) => Promise<T>): Promise<T> {
    let settled: Promise<T> | undefined;
    this.time.after(0, this.script, async () => {
      const answer = question(this.script.jobs as ScheduledJobs);
      await Promise.allSettled([answer]);
      settled = answer;
    });
    await this.time.advance(5 * MINUTE_MS, () => settled !== undefined);
    return settled ?? Promise.reject(new Error('The call hangs.'));
  }
}

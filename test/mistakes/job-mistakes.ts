const JOBS = { spec: 'test/nest/job-history.spec.ts', on: 'sqlite' };
const HISTORY = { ...JOBS, file: 'core/scheduling/tick-history.ts' };

/** Each removes one part of the proof that a tick was missed, or may be repeated. */
export const JOB_MISTAKES = [
  {
    name: 'a tick that nobody expected counts as missed',
    ...JOBS,
    file: 'core/scheduling/tick-markers.ts',
    instead: 'return this.#has(this.#key, `expected ${this.tick.scheduleId}`);',
    write: 'return Promise.resolve(true);',
    test: 'after an emptied store',
  },
  {
    name: 'a catch-up is not checked under the lock of its job',
    ...JOBS,
    file: 'core/scheduling/ticks.ts',
    instead: 'this.#body.isSuperseded = () => this.#dropIfSuperseded(leases);',
    write: '',
    test: 'while it waits for the lock',
  },
  {
    name: 'a tick is reported before a slower replica could start it',
    ...HISTORY,
    instead: 'plannedAt.getTime() + startsWithinMs',
    write: 'plannedAt.getTime()',
    test: 'with a slower clock',
  },
  {
    name: 'the repeated hour gives a daily job a second tick',
    ...JOBS,
    file: 'nest/jobs/planned-runs.ts',
    instead: 'isSkipped ? firstMs : dateMs',
    write: 'dateMs',
    test: 'goes back, after the run',
  },
  {
    name: 'a repeat is not checked under the lock of its tick',
    ...JOBS,
    file: 'core/scheduling/ticks.ts',
    instead: 'requireRepeatable(tick, await this.#markers.recordedState());',
    write: '',
    test: 'until the tick succeeds',
  },
  {
    name: 'a run that was not the first vouches for the records of its tick',
    ...JOBS,
    spec: 'test/nest/jobs/late-repeats.spec.ts',
    file: 'core/scheduling/ticks.ts',
    instead: 'wasAlone && this.#isFirstRun &&',
    write: 'wasAlone &&',
    test: 'if another release may have run it',
  },
  {
    name: 'resolve() shortens the retention of a perTick record',
    ...JOBS,
    spec: 'test/nest/jobs/late-repeats.spec.ts',
    file: 'idempotency/operator/unfinished-calls.ts',
    instead: 'Math.max(keepMs, leastMs)',
    write: 'keepMs',
    test: 'that an operator has resolved',
  },
  {
    name: 'a job that has noticed its lost lock counts as finished',
    ...JOBS,
    spec: 'test/nest/jobs/finished-runs.spec.ts',
    file: 'core/scheduling/job-body.ts',
    instead: 'hold.isObserved ||',
    write: '',
    test: 'the rejection of a guarded write',
  },
];

// Says what the markers of a tick mean. It has no I/O and no clock: tick-markers.ts reads what `derive()` asks for.
//
// Markers are read one by one while other replicas write them. So the order of the rules, and of the facts in a rule, is
// part of the proofs in docs/adr/0023-scheduled-ticks-and-leader-terms.md.

/**
 * - `running`: it runs, or waits for its turn.
 * - `done`: it has succeeded, or an operator has marked it as handled.
 * - `failed`: it has thrown, was interrupted, reached `maxHoldMs`, or was force-released.
 * - `missed`: no replica has completed it, and none is running it. It may have run in part.
 * - `ended`: it is over, and no result is recorded, as after `onBusy: 'skip'` or in a pause.
 * - `unknown`: the store has no record of it, or no longer.
 */
export type TickState = 'running' | 'done' | 'failed' | 'missed' | 'ended' | 'unknown';

/** `handled` is a `done` tick that an operator has closed. `paused` is an `ended` tick that a pause has skipped. */
export type DetailedState = TickState | 'handled' | 'paused';

/**
 * - `failed kept`: the tick has failed, and all its `perTick` records last for `historyMs`. It replaces `failed`, so that
 *   0.7 does not repeat the tick: that would add records with a shorter retention.
 * - `ended`: the tick was skipped, or ran on a release that stores no result.
 */
export type TickResult = 'succeeded' | 'failed' | 'failed kept' | 'ended';

/**
 * The markers that a tick can have in the store.
 *
 * `split` is for jobs that shared one name in version 0.2. It says that the `done` marker under that shared name was
 * written only for replicas of 0.2. Newer replicas must check the `done` marker under the job's own name instead.
 */
export type TickMarker =
  | 'due'
  | 'begun'
  | 'failing'
  | 'done'
  | 'split'
  | 'missed'
  | 'handled'
  | 'paused'
  | 'paused kept'
  | 'caught up'
  | TickResult
  | `recovery ${number}`
  | `repeat ${number}`
  | `repeat ${number} kept`
  | `expected ${string}`;

/**
 * A marker, or one of these:
 *
 * - `locked`: a replica holds the tick's lock.
 * - `former done`: the marker `done` under the job's name in version 0.2, if it `has former name`.
 * - `retained`: `due` and `done` cannot have expired yet.
 * - `may start late`: the tick is young enough for a replica to start it.
 */
export type Fact = TickMarker | 'locked' | 'former done' | 'has former name' | 'retained' | 'may start late';
export type Facts = Readonly<Partial<Record<Fact, boolean>>>;

type Rule<Result> = readonly [when: Facts, result: Result];

/** The first rule whose facts all hold gives the result. */
export interface DecisionTable<Result> {
  readonly rules: readonly Rule<Result>[];
  readonly otherwise: Result;
}

/** Returns the result for the facts that are `known`, or else the fact to read next. */
export function derive<Result>(
  { rules, otherwise }: DecisionTable<Result>,
  known: Facts,
): { readonly result: Result } | { readonly read: Fact } {
  for (const [when, result] of rules) {
    const unmet = (Object.keys(when) as Fact[]).find((fact) => known[fact] !== when[fact]);
    if (unmet === undefined) return { result };
    if (known[unmet] === undefined) return { read: unmet };
  }
  return { result: otherwise };
}

const DONE_UNDER_FORMER_NAME: Facts = { 'former done': true, split: false };

/** The state of a tick. `succeeded` overrides the markers of earlier runs. It is written after them, so it outlasts them. */
export const STATE: DecisionTable<DetailedState> = {
  rules: [
    [{ locked: true, succeeded: false }, 'running'],
    [{ succeeded: true, handled: true }, 'handled'],
    [{ succeeded: true }, 'done'],
    [{ failed: true }, 'failed'],
    [{ 'failed kept': true }, 'failed'],
    ...overWithoutResult(DONE_UNDER_FORMER_NAME),
    ...overWithoutResult({ done: true }),
    [{ missed: true }, 'missed'],
    [{ retained: true, begun: true }, 'missed'],
    [{ due: true, retained: true, 'may start late': true }, 'running'],
    [{ due: true, retained: true }, 'missed'],
    ...overWithoutResult({ ended: true }),
    // The replica that skipped it has exited before `done`.
    [{ paused: true, failing: false }, 'paused'],
  ],
  otherwise: 'unknown',
};

function overWithoutResult(over: Facts): Rule<DetailedState>[] {
  return [
    [{ ...over, failing: true }, 'failed'],
    [{ ...over, paused: true }, 'paused'],
    [over, 'ended'],
  ];
}

export function publicState(state: DetailedState): TickState {
  if (state === 'handled') return 'done';
  return state === 'paused' ? 'ended' : state;
}

/**
 * - `open`: the tick still has to run.
 * - `done-as-renamed`: it is done under this job's name, but a method with another name ran it.
 * - `succeeded-without-done`: its replica has exited before `done`, the only marker that stops earlier releases.
 */
export type Completion = 'open' | 'done' | 'done-as-renamed' | 'succeeded-without-done';

export const COMPLETION: DecisionTable<Completion> = {
  rules: [
    [DONE_UNDER_FORMER_NAME, 'done'],
    [{ done: true, 'has former name': true, 'former done': false }, 'done-as-renamed'],
    [{ done: true }, 'done'],
    [{ succeeded: true }, 'succeeded-without-done'],
  ],
  otherwise: 'open',
};

/** `over`: the tick is done under all its names, and has a result. That is final, so it needs no lock. */
export type Glance = 'open' | 'over' | 'unclear';

/** The two usual cases. Their markers may be read in any order. An `unclear` tick needs {@link COMPLETION}. */
export const GLANCE: DecisionTable<Glance> = {
  rules: [
    [{ 'former done': false, done: false, succeeded: false }, 'open'],
    [{ 'has former name': true, 'former done': false }, 'unclear'],
    [{ done: true, succeeded: true }, 'over'],
    [{ done: true, ended: true }, 'over'],
  ],
  otherwise: 'unclear',
};

/** For a tick that is `done`. */
export const LACKS_RESULT: DecisionTable<boolean> = {
  rules: [[{ succeeded: false, failing: true, failed: false, 'failed kept': false, ended: false }, true]],
  otherwise: false,
};

/** Whether any replica has started or skipped the tick. */
export const WAS_STARTED: DecisionTable<boolean> = {
  rules: [
    [{ due: true }, true],
    [DONE_UNDER_FORMER_NAME, true],
    [{ done: true }, true],
    [{ ended: true }, true],
  ],
  otherwise: false,
};

/** Whether the first holder of the tick has vouched that its `perTick` records last, and no repeat has withdrawn that. */
export const HAS_RETENTION_PROOF: DecisionTable<boolean> = {
  rules: [
    [{ 'failed kept': true, failed: false }, true],
    [{ 'paused kept': true, failed: false }, true],
  ],
  otherwise: false,
};

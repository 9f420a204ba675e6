// Each change of a step, as a pure function of its stored state. Attempts and operators store what these return.
//
//   absent or refused ── sent ──▶ unknown ── done ──▶ done
//          ▲                         │                  │
//          └──── refused, unsent ────┘                  │
//          └──── withoutEffect: the call is undone, or an operator says so
//
// steps/endings.ts has the table for the call as a whole.

import type { CaughtError, Operation, SavedCall, SavedError, SavedStep } from './saved-call.js';

/** An unfinished call with its steps. */
export interface CallState {
  readonly call: SavedCall | undefined;
  readonly steps: ReadonlyMap<string, SavedStep>;
}

interface Request {
  readonly input: string;
  /**
   * The idempotency key to send to the provider. Ignored if the step's outcome is unknown, because such a step keeps
   * its earlier key.
   */
  readonly key: string;
  readonly firstSentAtMs: number;
  readonly lastSentAtMs: number;
}

/** The state of a step just before its request is sent. */
export function sent(before: SavedStep | undefined, request: Request): SavedStep {
  if (before?.state === 'unknown')
    return { ...before, input: request.input, lastSentAtMs: request.lastSentAtMs };
  return { state: 'unknown', refusals: before?.refusals ?? 0, inner: before?.inner, ...request };
}

/** Restores the earlier state of a step whose request was not sent after all. */
export function unsent(before: SavedStep | undefined): SavedStep {
  return before ?? { state: 'refused', refusals: 0 };
}

/** @param input undefined lets a rerun have any input */
export function done(
  { refusals, key, firstSentAtMs, inner }: SavedStep,
  input: string | undefined,
  { result, copy }: Pick<SavedStep, 'result' | 'copy'>,
): SavedStep {
  return { state: 'done', refusals, key, firstSentAtMs, inner, input, result, copy };
}

/**
 * The state of a refused step. The provider may have stored the refusal under the key, so the next request gets a new
 * key.
 *
 * @param declinedInput the step's input, if the provider is known to have stored the refusal
 */
export function refused(begun: SavedStep, refusal: SavedError, declinedInput?: string): SavedStep {
  return { state: 'refused', refusals: begun.refusals + 1, inner: begun.inner, refusal, declinedInput };
}

/** The state before a declined request was sent. The next request repeats its key, and the provider replays the decline. */
export function beforeDecline({ refusals, inner }: SavedStep): SavedStep {
  return { state: 'refused', refusals: refusals - 1, inner };
}

/**
 * The state of a step that had no effect, or was undone. Its next request gets a key that the provider has not seen.
 */
export function withoutEffect({ state, refusals, isForgotten, inner }: SavedStep): SavedStep {
  const isKeyUsed = state !== 'refused' || isForgotten === true;
  return { state: 'refused', refusals: refusals + Number(isKeyUsed), inner };
}

/** Records that the step's request has called `operation`, a nested step or transaction. */
export function withInner(step: SavedStep, operation: Operation): SavedStep {
  const { inner = [] } = step;
  return indexOf(inner, operation) >= 0 ? step : { ...step, inner: [...inner, operation] };
}

/**
 * Records that the method caught the refusals of the steps `names`, and now begins the operation `next`. Each rerun
 * then gets the same refusals. If a rerun sent those steps again instead, both a step and its fallback could succeed.
 */
export function caught({ call, steps }: CallState, names: ReadonlySet<string>, next: Operation): CallState {
  const begun = call?.afterRefusals ?? [];
  const after = mapSteps(steps, (step, name) => {
    const caughtAt = step.caughtAt ?? begun.length;
    return names.has(name) && step.refusal ? { ...step, caughtAt } : step;
  });
  const isListed = [...names].every((name) => indexOf(begun, next) >= (after.get(name)?.caughtAt ?? -1));
  return { call: call && !isListed ? { ...call, afterRefusals: [...begun, next] } : call, steps: after };
}

/** The steps and transactions that the method has begun since it caught the refusal of `step`. */
export function begunAfter(call: SavedCall | undefined, { caughtAt }: SavedStep): readonly Operation[] {
  return caughtAt === undefined ? [] : (call?.afterRefusals ?? []).slice(caughtAt);
}

/**
 * True if the method began a transaction after the step was refused. That transaction may have reacted to the refusal,
 * for example by releasing a reservation, so the step is never sent again.
 */
export function wasActedOn(call: SavedCall | undefined, step: SavedStep): boolean {
  return begunAfter(call, step).some(([kind]) => kind === 'transaction');
}

/** True if a step that began after the refusal of `step` is done, such as a fallback to another payment method. */
export function isFollowedByDoneStep({ call, steps }: CallState, step: SavedStep): boolean {
  return begunAfter(call, step).some(([kind, name]) => kind === 'step' && steps.get(name)?.state === 'done');
}

/**
 * Records that the method caught these transaction errors, and now begins the step or transaction `next`. In each
 * rerun, those transactions then throw their stored errors instead of running.
 */
export function withCaughtErrors(
  call: SavedCall,
  errors: readonly Omit<CaughtError, 'caughtAt'>[],
  next: Operation,
): SavedCall {
  const { caughtErrors = [], afterErrors = [] } = call;
  const byName = new Map(caughtErrors.map((one) => [one.transaction, one]));
  for (const one of errors)
    byName.set(one.transaction, { caughtAt: afterErrors.length, ...byName.get(one.transaction), ...one });
  const index = indexOf(afterErrors, next);
  const isListed = errors.every(
    ({ transaction }) => index >= (byName.get(transaction) as CaughtError).caughtAt,
  );
  return {
    ...call,
    caughtErrors: [...byName.values()],
    afterErrors: isListed ? afterErrors : [...afterErrors, next],
  };
}

/** Removes the stored error of the transaction `name`, so that a rerun runs the transaction again. */
export function withoutCaughtError(call: SavedCall, name: string): SavedCall {
  const caughtErrors = call.caughtErrors?.filter(({ transaction }) => transaction !== name);
  return caughtErrors?.length
    ? { ...call, caughtErrors }
    : { ...call, caughtErrors: undefined, afterErrors: undefined };
}

/**
 * Repairs an entry written by release 0.5. When that release stored a call as `refused`, it cleared the step's
 * `caughtAt` even if a transaction had followed the refusal. Such an entry is recognized by a transaction in
 * `afterRefusals` that comes before every step's `caughtAt`. This function sets `caughtAt` on the refused step again.
 */
export function withCatchRestored({ call, steps }: CallState): CallState {
  const firstCatch = Math.min(...[...steps.values()].map(({ caughtAt = Infinity }) => caughtAt));
  const unexplained = (call?.afterRefusals ?? []).slice(0, firstCatch);
  if (call?.waiting?.reason !== 'refused' || !unexplained.some(([kind]) => kind === 'transaction'))
    return { call, steps };
  const restore = (step: SavedStep, name: string): SavedStep =>
    name === call.waiting?.step ? { ...step, caughtAt: 0 } : step;
  return { call, steps: mapSteps(steps, restore) };
}

/**
 * An operator's decision on a step. `result` is typed JSON; if it is undefined, a done step keeps its stored result.
 */
export type StepOutcome = 'no-effect' | 'refused' | { readonly result: string | undefined };

const UNDEFINED_AS_TYPED_JSON = '{"$":"undefined"}';
const OPERATORS_REFUSAL: SavedError = {
  className: '',
  properties: '{"message":"An operator has settled this step as refused."}',
  isByOperator: true,
};

/**
 * Applies an operator's decision to the step `name`. Returns undefined if there is no such step. Also returns undefined
 * for `'no-effect'` if a transaction has followed the step's refusal, because the step must then not be sent again.
 */
export function resolved(
  { call, steps }: CallState,
  name: string,
  outcome: StepOutcome,
): CallState | undefined {
  const step = steps.get(name);
  if (!step || (outcome === 'no-effect' && wasActedOn(call, step))) return undefined;
  const withStep = (after: SavedStep): CallState => ({ call, steps: new Map(steps).set(name, after) });
  if (outcome === 'no-effect') return withStep(withoutEffect(step));
  if (outcome === 'refused') {
    const caughtAt = step.caughtAt ?? call?.afterRefusals?.length ?? 0;
    return withStep({ ...withoutEffect(step), refusal: step.refusal ?? OPERATORS_REFUSAL, caughtAt });
  }
  const acceptsInput = call?.waiting?.reason === 'input-changed' && call.waiting.step === name;
  const keepsOwn = outcome.result === undefined && (step.result ?? step.copy) !== undefined;
  const result = keepsOwn ? step : { result: outcome.result ?? UNDEFINED_AS_TYPED_JSON };
  return withStep(done(step, acceptsInput ? undefined : step.input, result));
}

/**
 * The state after an operator has asked for a recovery. Refused steps are sent again, unless the method caught the
 * refusal.
 */
export function retried({ call, steps }: CallState): CallState {
  const retry = (step: SavedStep): SavedStep =>
    step.refusal && step.caughtAt === undefined ? { ...step, refusal: undefined } : step;
  return { call, steps: mapSteps(steps, retry) };
}

/** The state after `forget()`: unknown steps may be sent again. They keep their keys, in case they had an effect. */
export function forgotten({ call, steps }: CallState): CallState {
  const forget = (step: SavedStep): SavedStep =>
    step.state === 'unknown' ? { state: 'refused', refusals: step.refusals, isForgotten: true } : step;
  return { call, steps: mapSteps(steps, forget) };
}

export function mapSteps(
  steps: CallState['steps'],
  change: (step: SavedStep, name: string) => SavedStep,
): CallState['steps'] {
  return new Map([...steps].map(([name, step]) => [name, change(step, name)]));
}

function indexOf(operations: readonly Operation[], [kind, name]: Operation): number {
  return operations.findLastIndex((one) => one[0] === kind && one[1] === name);
}

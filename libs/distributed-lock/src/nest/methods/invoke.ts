// Runs one call of a decorated method along its `MethodPlan`. The wrappers that `wrapMethod()` installs call `enter()`.

import { LockConfigInvalidError } from '../../core/index.js';
import { Recovery, type Attempt } from '../../idempotency/index.js';
import type { BodyRunner, MethodPlan, Stage } from './method-plan.js';
import type { DecoratedMethod } from './method-source.js';
import { ScheduledCall } from './scheduled-call.js';

/**
 * What the earlier stages of a call have established. It passes through other libraries' decorators as a hidden last
 * argument.
 *
 * The async context cannot carry it, because a queue may start the call in the context of another call.
 */
class Progress {
  // These fields are private, so that a decorator can log the arguments with `structuredClone()` or `JSON.stringify()`.
  readonly #runner: BodyRunner | undefined;
  readonly #beforeBody: (() => void) | undefined;

  constructor(
    readonly isTick: boolean,
    runner?: BodyRunner,
    beforeBody?: () => void,
  ) {
    this.#runner = runner;
    this.#beforeBody = beforeBody;
  }

  get runner(): BodyRunner | undefined {
    return this.#runner;
  }

  /** For the retry of a tick: throws if the tick was lost while the call waited for its locks. */
  get beforeBody(): (() => void) | undefined {
    return this.#beforeBody;
  }
}

const DIRECT_CALL = new Progress(false);

/**
 * Handles a call of the wrapper of `method`, made by user code, a schedule, or another library's decorator above it.
 */
export function enter(
  plan: MethodPlan,
  method: DecoratedMethod,
  self: unknown,
  args: readonly unknown[],
): unknown {
  const position = plan.entries.get(method) as number;
  const start = (own: readonly unknown[], progress: Progress): unknown =>
    plan.claim && position > plan.claim.position && !progress.runner
      ? Promise.reject(claimWasDropped(method, plan.claim.at))
      : invoke(plan, position, self, own, progress);
  const last = args.at(-1);
  if (last instanceof Progress) return start(args.slice(0, -1), last);
  if (last instanceof Recovery)
    return last.enter(() => start(last.revivedArguments?.() ?? args.slice(0, -1), DIRECT_CALL));
  const scheduled = ScheduledCall.from(last);
  if (scheduled)
    return scheduled.run(args.slice(0, -1), (own, beforeBody) =>
      start(own, new Progress(true, undefined, beforeBody)),
    );
  return start(args, DIRECT_CALL);
}

/** Runs the stages from `position` on. Each surrounds the later ones: locks are released after the body, and then the record is completed. */
function invoke(
  plan: MethodPlan,
  position: number,
  self: unknown,
  args: readonly unknown[],
  progress: Progress,
): unknown {
  const stage = plan.stages[position] as Stage;
  const { isTick, runner, beforeBody } = progress;
  const proceed = (nextArgs = args, newRunner?: BodyRunner): unknown =>
    invoke(
      plan,
      position + 1,
      self,
      nextArgs,
      newRunner ? new Progress(isTick, newRunner, beforeBody) : progress,
    );
  // The record is already claimed: a foreign decorator has called the method again, and passed the hidden argument on.
  if (stage.kind === 'claim' && runner) return proceed();
  switch (stage.kind) {
    case 'token':
    case 'claim':
    case 'lock': {
      const { method } = stage;
      return method.run({ plan, method, self, args, isTick, pairedLock: runner?.pairedLock, proceed });
    }
    case 'foreign':
      return Reflect.apply(stage.target, self, progress === DIRECT_CALL ? args : [...args, progress]);
    case 'body':
      beforeBody?.();
      if (!runner) return Reflect.apply(stage.target, self, args);
      return runner.runBody((attempt) =>
        Reflect.apply(stage.target, self, attempt ? withFilledParameters(plan, args, attempt) : args),
      );
  }
}

function withFilledParameters(plan: MethodPlan, args: readonly unknown[], attempt: Attempt): unknown[] {
  const all = [...args];
  for (const index of plan.keyParameters) all[index] = attempt.idempotencyKey;
  for (const index of plan.attemptParameters) all[index] = attempt;
  for (const index of plan.managerParameters) all[index] = attempt.manager;
  return all;
}

function claimWasDropped(
  { label, decorator }: DecoratedMethod,
  { decorator: above }: DecoratedMethod,
): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `${label} did not run. Between ${above} and ${decorator} it has another decorator, which does not forward all arguments. Let that one ` +
      'call original.apply(this, args), or put it above both.',
  );
}

// Finds the line of the application that made a read or a write, for the warnings and errors of the TypeORM guard and
// of the Mongoose plugin.

import { contextLeases } from '../core/index.js';

const CAPTURED_FRAMES = 32;
/** The nearest frame is often a repository wrapper that all callers share, so its callers are shown too. */
const SHOWN_FRAMES = 3;
const FRAMEWORK =
  /^node:|^$|[\\/]node_modules[\\/](?:typeorm[^\\/]*|mongoose[^\\/]*|kareem|mquery|nestjs-distributed-lock|@nestjs|@?nestjs-cls|@sentry|@opentelemetry|rxjs|tslib)[\\/]/;
const DEPENDENCY = /[\\/]node_modules[\\/]/;

/** The stack traces that a place may capture after the start, and after each report. */
export const CAPTURES_PER_PLACE = 1_000;
const MOST_CAPTURES_PER_PLACE = 128 * CAPTURES_PER_PLACE;

/** Where a call enters the ORM. It is not yet known whether its site will be reported. */
export interface Place {
  /** `read`, or a method that writes, such as `save()`. */
  readonly operation: string;
  readonly entity: string;
}

type Budgets = readonly [outsideLocks: CaptureBudget, underLocks: CaptureBudget];

/**
 * A stack trace is the most expensive step of the guard, and few calls break a rule. So each operation on each entity has a budget, one
 * under locks and one outside. Only a report refills it.
 */
class CaptureBudget {
  static readonly #byPlace = new Map<string, Map<string, Budgets>>();
  #refill = CAPTURES_PER_PLACE;
  #left = CAPTURES_PER_PLACE;

  static of({ operation, entity }: Place): CaptureBudget {
    let byOperation = this.#byPlace.get(entity);
    if (!byOperation) this.#byPlace.set(entity, (byOperation = new Map<string, Budgets>()));
    let budgets = byOperation.get(operation);
    if (!budgets) byOperation.set(operation, (budgets = [new CaptureBudget(), new CaptureBudget()]));
    return budgets[contextLeases().some(({ over }) => !over) ? 1 : 0];
  }

  trySpend(): boolean {
    if (this.#left === 0) return false;
    this.#left -= 1;
    return true;
  }

  /** If a refill ran out before the next report, the violation is rare, and the next refill is twice as large. */
  noteReport(hadSite: boolean): void {
    if (hadSite) this.#left = Math.max(this.#left, CAPTURES_PER_PLACE);
    else if (this.#left === 0) {
      this.#left = this.#refill;
      this.#refill = Math.min(2 * this.#refill, MOST_CAPTURES_PER_PLACE);
    }
  }
}

/**
 * The code that called the ORM. Create it synchronously where the call enters: after an `await`, a caller that only returns the promise
 * is no longer on the stack. The stack is formatted only if it is reported.
 */
export class CallSite {
  readonly #error: Error | undefined;
  /** In a sandbox such as Jest's, the formatter that applies source maps is out of reach. It prints this second error. */
  readonly #printed: Error | undefined;
  readonly #budget: CaptureBudget | undefined;
  #text: string | undefined;

  /** @param place undefined for a site that is about to be reported, which needs no budget */
  constructor(private readonly place?: Place) {
    this.#budget = place && CaptureBudget.of(place);
    if (this.#budget?.trySpend() === false) return;
    const { stackTraceLimit } = Error;
    Error.stackTraceLimit = CAPTURED_FRAMES;
    this.#error = new Error();
    this.#printed = typeof Error.prepareStackTrace === 'function' ? undefined : new Error();
    Error.stackTraceLimit = stackTraceLimit;
  }

  /** The innermost frame first: `Users.save (users.ts:7) < Auth.confirm (auth.ts:40)`. */
  get text(): string {
    this.#budget?.noteReport(this.#error !== undefined);
    if (this.#error) return (this.#text ??= format(this.#error, this.#printed?.stack?.split('\n')));
    // A write is reported while it runs, so the callers that await it are still on the stack.
    return (this.#text ??=
      this.place?.operation === 'read' ? 'a place that a later report will name' : new CallSite().text);
  }
}

function format(error: Error, printed: readonly string[] | undefined): string {
  // eslint-disable-next-line @typescript-eslint/unbound-method -- a static function without `this`
  const { prepareStackTrace } = Error;
  // Frames are chosen by the loaded file. The installed formatter applies source maps to their locations.
  Error.prepareStackTrace = (_error, frames): string => {
    const lines = printed ?? String(prepareStackTrace?.(new Error(), frames)).split('\n');
    return callersIn(frames)
      .map((frame) => describe(frame, lines[frames.indexOf(frame) + 1]))
      .join(' < ');
  };
  try {
    return error.stack || 'unknown caller';
  } finally {
    Error.prepareStackTrace = prepareStackTrace;
  }
}

/** Without the column, which differs between a running and an awaiting caller. The name is V8's: source maps may give the callee's. */
function describe(frame: NodeJS.CallSite, line = ''): string {
  const location =
    /^\s*at (?:async )?(?:.*? \()?(.+:\d+):\d+\)?$/.exec(line)?.[1] ??
    `${frame.getFileName()}:${frame.getLineNumber()}`;
  const name = frame.getFunctionName();
  return name ? `${[frame.getTypeName() ?? [], name].flat().join('.')} (${location})` : location;
}

/** The direct caller, even if it is in a dependency, and then the application's own frames. */
function callersIn(frames: readonly NodeJS.CallSite[]): NodeJS.CallSite[] {
  const fileOf = (frame: NodeJS.CallSite | undefined): string => frame?.getFileName() ?? '';
  const ownFolder = fileOf(frames[0]).replace(/(?:fences[\\/])?[^\\/]*$/, '');
  const callers = frames.filter(
    (frame) => !FRAMEWORK.test(fileOf(frame)) && !fileOf(frame).startsWith(ownFolder),
  );
  const isDependency = callers.map((frame) => DEPENDENCY.test(fileOf(frame)));
  const first = isDependency.indexOf(false);
  if (first < 0) return callers.slice(0, SHOWN_FRAMES);
  // Frames beyond the next dependency, such as a job runner, vary from call to call. They would split one place into several.
  const end = isDependency.indexOf(true, first);
  return callers
    .filter((_frame, i) => i === 0 || (i >= first && (end < 0 || i < end)))
    .slice(0, SHOWN_FRAMES);
}

// Checks the keys of classes that the boot has not seen: those of lazy modules, of `ModuleRef.create()` and of
// factories. `DecoratedProviders` starts it after its own checks.

import { raise, warningOf, warningText, type Warning } from '../core/index.js';
import type { LockService } from '../locks/index.js';
import {
  isHttpHandler,
  unstorableParameters,
  onInjection,
  rejectCalls,
  chainOf,
  decoratedMethodsOf,
  isIdempotent,
  type IdempotentMethod,
} from '../nest/index.js';
import { missedPlaceholdersOf } from './missed-placeholders.js';
import { sharedBusinessKeys } from './shared-records.js';

/**
 * A mistake that would fail the boot rejects the calls of its method. The application is already serving requests, so
 * all other methods go on.
 */
export class LateClasses {
  readonly #known: Set<object>;
  readonly #accepted: IdempotentMethod[];

  /** @param checked the prototypes and classes that the boot has checked */
  constructor(
    private readonly locks: LockService,
    checked: ReadonlySet<object>,
  ) {
    this.#known = new Set(checked);
    this.#accepted = [...checked]
      .flatMap((homeObject) => decoratedMethodsOf(homeObject))
      .filter(isIdempotent);
    onInjection(locks, (instance) => {
      const prototype = Object.getPrototypeOf(instance) as object;
      if (this.#known.has(prototype)) return;
      for (const homeObject of chainOf(prototype)) this.check(homeObject);
    });
  }

  check(homeObject: object): void {
    if (this.#known.has(homeObject)) return;
    this.#known.add(homeObject);
    const reported = new Set(sharedLabels(this.#accepted).map(warningText));
    for (const method of decoratedMethodsOf(homeObject)) {
      const mistakes = [...missedPlaceholdersOf(method)];
      if (isIdempotent(method))
        mistakes.push(...sharedBusinessKeys([...this.#accepted, method]), ...unstorableParameters([method]));
      if (mistakes.length > 0) rejectCalls(method, this.locks, mistakes.join(' '));
      else if (isIdempotent(method)) this.#accepted.push(method);
    }
    for (const warning of sharedLabels(this.#accepted))
      if (!reported.has(warningText(warning))) raise(warning);
  }
}

/**
 * The boot gives classes of one name distinct records. It is too late for that now, because records may exist.
 * It only warns: a function may have made one service twice.
 */
function sharedLabels(methods: readonly IdempotentMethod[]): readonly Warning[] {
  const counts = new Map<string, number>();
  for (const method of methods)
    if (!method.keyOf && method.options.name === undefined && !isHttpHandler(method))
      counts.set(method.label, (counts.get(method.label) ?? 0) + 1);
  return [...counts]
    .filter(([, count]) => count > 1)
    .map(([method, count]) =>
      warningOf('METHOD_IN_SEVERAL_PROVIDERS', {
        method,
        providers: `${count} classes of that name`,
        effect: 'records: a call on one replays the result of another',
        advice: 'its own key or name',
      }),
    );
}

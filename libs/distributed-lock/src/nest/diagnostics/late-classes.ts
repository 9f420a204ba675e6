// Warns of mistakes in classes that the boot has not seen: those of lazy modules and of `ModuleRef.create()`.
// `DecoratedProviders` starts it after its own checks.

import { raise, warningOf, warningText, type LockService, type Warning } from '../../core/index.js';
import { isHttpHandler } from '../framework/nest-common.js';
import { unstorableParameters } from '../idempotent/stored-arguments.js';
import { onInjection } from '../methods/app-services.js';
import { chainOf } from '../methods/method-source.js';
import { decoratedMethodsOf } from '../methods/wrap-method.js';
import { isIdempotent, type IdempotentMethod } from '../requests/idempotent-method.js';
import { warnOfMethod } from './likely-mistakes.js';
import { sharedBusinessKeys } from './shared-records.js';

/**
 * It only warns, also under `strict`: the application is already serving requests, and may share a key on purpose.
 *
 * @param checked the prototypes and classes that the boot has checked
 */
export function warnOfLateClasses(locks: LockService, checked: ReadonlySet<object>): void {
  const known = new Set(checked);
  onInjection(locks, (instance) => {
    const prototype = Object.getPrototypeOf(instance) as object;
    if (known.has(prototype)) return;
    const reported = new Set(mistakesOf(known).map(warningText));
    for (const owner of chainOf(prototype).filter((one) => !known.has(one))) {
      known.add(owner);
      for (const method of decoratedMethodsOf(owner)) warnOfMethod(method);
    }
    for (const mistake of mistakesOf(known)) if (!reported.has(warningText(mistake))) raise(mistake);
  });
}

function mistakesOf(owners: ReadonlySet<object>): readonly Warning[] {
  const methods = [...owners].flatMap((owner) => decoratedMethodsOf(owner)).filter(isIdempotent);
  return [...sharedBusinessKeys(methods), ...sharedLabels(methods), ...unstorableParameters(methods)];
}

/** The boot gives classes of one name distinct records. It is too late for that now, because records may exist. */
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

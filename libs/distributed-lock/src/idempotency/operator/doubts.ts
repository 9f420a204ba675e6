// Finds what speaks against an operator's change. `CallInspector` makes such a change only once it is confirmed.

import { mismatchOf } from '../journal/result-shapes.js';
import { hasResult, type CallAction } from './call-advice.js';
import type { CallView } from './call-view.js';

/**
 * Undefined if nothing does. It never quotes the result.
 *
 * @param result undefined if the operator has given none
 */
export function doubtAbout(
  { unfinished, record }: CallView,
  action: CallAction,
  step = '',
  result?: unknown,
): string | undefined {
  if (action === 'forget' && record?.state === 'done')
    return 'this call is completed. If its record is forgotten, the next call does the work a second time';
  if (!unfinished || action === 'recover') return undefined;
  const { steps, resultShape, reason } = unfinished;
  const [unknown, done] = ['unknown', 'done'].map((state) =>
    Object.keys(steps).find((name) => steps[name] === state),
  );
  if (action === 'resolve') {
    // For these reasons, the advice itself is to end the call.
    const isAdvised = reason === 'code-changed' || reason === 'refusal-final';
    const instead = isAdvised
      ? 'Look it up at the provider, and book it yourself first'
      : 'To let the method book it, enter the outcome of that step instead';
    if (unknown !== undefined)
      return `the step "${unknown}" may have had an effect, and nothing would book it. ${instead}`;
    return done === undefined || isAdvised
      ? undefined
      : `the step "${done}" is done, and the rest of the method, such as its booking, would never run. End the call only if you have done that yourself`;
  }
  if (action === 'forget') {
    return (
      unknown && `the step "${unknown}" may have had an effect, and would be sent again without a look-up`
    );
  }
  if (action !== 'completed')
    return steps[step] === 'done'
      ? `the provider has confirmed the step "${step}", so it has had an effect`
      : undefined;
  if (steps[step] === 'refused')
    return `the step "${step}" is stored as refused, and the method may have acted on that`;
  if (result === undefined) return undefined;
  const mismatch = resultShape && step === unfinished.step && mismatchOf(resultShape, result);
  if (mismatch) return `this result ${mismatch}, unlike the earlier results of the step "${step}"`;
  return hasResult(unfinished, step)
    ? `the step "${step}" has a stored result, which this one would replace. Give no result to keep it`
    : undefined;
}

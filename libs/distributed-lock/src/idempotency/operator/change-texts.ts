// Tells an operator what a change has done to a call, and what happens next. `CallInspector` calls it.

import type { CallAction } from './call-advice.js';
import { AFTER_FORGET, FORGOTTEN, OTHER_CALLS, UNCHECKED_RESULT } from './call-texts.js';
import type { CallView } from './call-view.js';

interface Change {
  readonly action: CallAction;
  readonly step?: string | undefined;
  readonly result?: string | undefined;
}

export function describeChange(action: CallAction, step: string | undefined, isUnfinished = false): string {
  return {
    completed: `The step "${step}" counts as done`,
    refused: `The step "${step}" counts as refused`,
    'no-effect': `The step "${step}" counts as without effect`,
    recover: 'The call may be continued',
    resolve: 'The call counts as done',
    forget: isUnfinished ? 'Only its unknown steps are forgotten' : FORGOTTEN,
  }[action];
}

export function staysUnfinished({ unfinished }: CallView, { action, step }: Change): boolean {
  if (!unfinished || action === 'resolve') return false;
  if (action === 'completed' || action === 'recover' || unfinished.hasTransaction) return true;
  return Object.entries(unfinished.steps).some(([name, state]) =>
    action === 'forget' ? state === 'done' : name !== step && state !== 'refused',
  );
}

export function consequenceOf(shown: CallView, change: Change): string {
  const [{ unfinished }, { action, step, result }] = [shown, change];
  if (action === 'resolve')
    return `A retry that reaches this call gets this result. ${unfinished ? 'Its remaining steps and transactions never run.' : OTHER_CALLS}`;
  if (!unfinished) return `${AFTER_FORGET} ${OTHER_CALLS}`;
  const continues = unfinished.hasRecover
    ? 'A replica continues the call within a few seconds.'
    : "A client's retry continues the call.";
  if (!staysUnfinished(shown, change))
    return 'The call has ended without an effect. The next call starts afresh.';
  const isUnchecked = result !== undefined && !(unfinished.resultShape && step === unfinished.step);
  if (action === 'completed' && isUnchecked) return `${continues} ${UNCHECKED_RESULT}`;
  if (action === 'completed' || action === 'recover') return continues;
  if (action !== 'forget')
    return `${continues} ${action === 'refused' ? 'The method gets the refusal' : 'It sends the request again'}.`;
  const hasUnknown = Object.values(unfinished.steps).includes('unknown');
  return `${continues}${hasUnknown ? ' It sends those steps again.' : ''} Done steps stay, and are not sent again.`;
}

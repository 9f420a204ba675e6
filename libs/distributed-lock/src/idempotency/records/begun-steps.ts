// Tells whether the running code belongs to a call that has begun a step or a transaction. A doubt must not stop such a
// call, or its charge would never be booked.

import { contextChain } from '../../core/index.js';

/** What this file reads of `AttemptBody`, whose folder comes later. */
interface WithSteps {
  readonly steps?: { readonly haveBegun: boolean } | undefined;
}

export function isAfterFirstStep(): boolean {
  return contextChain.parts.some((part) => !part.over && (part as WithSteps).steps?.haveBegun === true);
}

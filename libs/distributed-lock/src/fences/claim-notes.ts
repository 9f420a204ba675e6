// What `doctor` says about the claims in a database. It does not know the application's tables, so they are only notes.

import { isOfNamespace } from './claim-subjects.js';
import { conflictOf, type StoredClaim } from './rival-claims.js';

/** @param claims those that have not expired */
export function claimNotes(
  claims: readonly Pick<StoredClaim, 'subject' | 'name'>[],
  namespace: string,
): readonly string[] {
  return claims
    .filter(({ subject, name }) => !subject.startsWith('claim guarded') && !isOfNamespace(name, namespace))
    .map((claim) => conflictOf({ ...claim, ourName: namespace }))
    .map(
      ({ data, theirs, ours }) =>
        `A program with ${theirs} has claimed ${data}. While it runs, one with ${ours} that fences the same data does not boot.`,
    );
}

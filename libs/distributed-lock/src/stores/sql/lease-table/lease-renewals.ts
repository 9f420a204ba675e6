// Renews many leases in one statement, without letting a locked row cost the others. The lease table store and the
// session lock store use it.

import { type LockClaim, PartialRenewalError, type RenewalAnswer } from '../../../core/index.js';
import { grantName, type LeaseStatements, type Session } from './lease-statements.js';

/** The key of a lease that is lost stays behind. Forgetting a key only costs one more failed try. */
const MOST_REMEMBERED = 10_000;

/** One for each claim. Undefined if its row was left out. */
export type RenewalResponses = readonly (RenewalAnswer | undefined)[];

/**
 * A renewal waits for a locked row, because contenders lock it briefly all the time. Only after that has failed does the
 * next try leave out the locked rows.
 */
export class LeaseRenewals {
  readonly #failedKeys = new Set<string>();

  constructor(private readonly statements: LeaseStatements) {}

  /** @param claims their keys are in the stored form */
  async renew(session: Session, claims: readonly LockClaim[]): Promise<RenewalResponses> {
    const sent = await this.#withoutLockedRows(session, claims);
    try {
      const renewed = await this.statements.renew(session, [...sent]);
      for (const { key } of sent) this.#failedKeys.delete(key);
      return claims.map((claim) => {
        if (!sent.has(claim)) return undefined;
        return renewed.has(grantName(claim.ownerId, claim.key)) ? 'renewed' : 'lost';
      });
    } catch (error) {
      if (this.#failedKeys.size >= MOST_REMEMBERED) this.#failedKeys.clear();
      for (const { key } of sent) this.#failedKeys.add(key);
      throw error;
    }
  }

  /** All claims if all their rows are locked, since waiting then delays no other. */
  async #withoutLockedRows(session: Session, claims: readonly LockClaim[]): Promise<ReadonlySet<LockClaim>> {
    const failed = claims.map(({ key }) => key).filter((key) => this.#failedKeys.has(key));
    if (failed.length === 0 || claims.length === 1) return new Set(claims);
    const locked = new Set(await this.statements.lockedKeys?.(session, failed));
    const unlocked = claims.filter(({ key }) => !locked.has(key));
    return new Set(unlocked.length > 0 ? unlocked : claims);
  }
}

/** @throws {PartialRenewalError} a row was left out */
export function requireAllResponses(responses: RenewalResponses): readonly RenewalAnswer[] {
  if (responses.every((response) => response !== undefined)) return responses;
  throw new PartialRenewalError('another session has locked the row of the lease', responses);
}

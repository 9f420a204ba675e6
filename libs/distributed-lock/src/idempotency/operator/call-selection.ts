// Selects the stopped calls that have one cause, and forgets them in one step. The command line and the dashboard call it.
//
// The operator first sees the calls and their revision. Only that revision forgets them, so no other call is changed.

import { LockConfigInvalidError, readableKey, sha256 } from '../../core/index.js';
import type { CallName, CallView } from './call-view.js';

/** The stopped calls that match a text, oldest first. None has steps, and none is running. */
export interface Selection {
  readonly calls: readonly CallView[];
  /** Stands for exactly these calls, in their present state. */
  readonly revision: string;
}

/** Selects the calls that have `text` in their name, method, locks or last error. */
interface SelectionScope {
  readonly text: string;
  /** If given, only this tenant's calls are selected. */
  readonly tenant?: string | undefined;
}

export interface BulkChange {
  readonly revision: string;
  readonly reason: string;
  /** True if the change comes from the command line, which cannot write to the application's log. */
  readonly isRemote?: boolean;
}

interface BulkReport {
  /** `partial`: some calls are left. `moved-on`: the selection is no longer as shown, so nothing was changed. */
  readonly outcome: 'changed' | 'partial' | 'moved-on';
  readonly message: string;
  readonly forgotten: readonly CallView[];
}

interface Dependencies {
  /** All stopped calls without steps, oldest first. It rejects if it cannot find them all. */
  readonly list: () => Promise<readonly CallView[]>;
  /** Forgets one call. False if the call is no longer at its revision. */
  readonly forget: (call: CallView) => Promise<boolean>;
  /** Logs and publishes the change of these calls. Never rejects. */
  readonly report: (calls: readonly CallView[], change: BulkChange) => Promise<void>;
}

const CHANGES_AT_ONCE = 10;
const DIGEST_LENGTH = 12;
/** A digest of the calls' revisions, and the time at which the newest call began. */
const REVISION = /^[\da-f]+-(\d+)$/;

export class CallSelection {
  constructor(private readonly dependencies: Dependencies) {}

  /** @throws {LockConfigInvalidError} the text is blank, and would select every call */
  async select(scope: SelectionScope): Promise<Selection> {
    return selectionOf(await this.#matching(scope));
  }

  /**
   * Forgets the calls that {@link select} has returned with this revision. Calls that have stopped since do not prevent
   * that if they began later, so a provider that still hangs cannot keep the operator from finishing.
   *
   * @throws {LockConfigInvalidError} the text, the reason or the revision is invalid; nothing was changed
   */
  async forget(scope: SelectionScope, change: BulkChange): Promise<BulkReport> {
    if (change.reason.trim() === '') throw invalid('give a reason, such as what the provider has said');
    const newestMs = REVISION.exec(change.revision)?.[1];
    if (newestMs === undefined) throw invalid('the revision is not that of a list of calls');
    const matching = await this.#matching(scope);
    const { calls, revision } = selectionOf(matching.filter((call) => begunAtMs(call) <= Number(newestMs)));
    if (calls.length === 0 || revision !== change.revision) {
      const message = 'Nothing was changed: the matching calls are no longer those that were shown.';
      return { outcome: 'moved-on', message, forgotten: [] };
    }
    const forgotten: CallView[] = [];
    let hasFailed = false;
    for (let first = 0; first < calls.length && !hasFailed; first += CHANGES_AT_ONCE) {
      const batch = calls.slice(first, first + CHANGES_AT_ONCE);
      const results = await Promise.allSettled(batch.map((call) => this.dependencies.forget(call)));
      forgotten.push(...batch.filter((_, i) => results[i]?.status === 'fulfilled' && results[i].value));
      hasFailed = results.some(({ status }) => status === 'rejected');
    }
    if (forgotten.length > 0) await this.dependencies.report(forgotten, change);
    return {
      outcome: forgotten.length === calls.length ? 'changed' : 'partial',
      message: describeResult(forgotten.length, calls.length, hasFailed),
      forgotten,
    };
  }

  async #matching({ text, tenant }: SelectionScope): Promise<CallView[]> {
    if (text.trim() === '')
      throw invalid('give a text that the calls have in their key, method, lock or error');
    const calls = (await this.dependencies.list()).filter(containing(text));
    return tenant === undefined ? calls : calls.filter((call) => call.tenant === tenant);
  }
}

/** Tests whether a call has the text in its name, its method, one of its locks or its last error. Case is ignored. */
export function containing(
  text: string,
): (call: Omit<CallName, 'id'> & { readonly method: string }) => boolean {
  const part = text.toLowerCase();
  return ({ key, method, operation, caller, tenant, requestKey, rejectedKey, lastError, locks = [] }) => {
    const keys = [key, ...locks].flatMap((one) => [one, readableKey(one)]);
    return [...keys, method, operation, caller, tenant, requestKey, rejectedKey, lastError].some((one) =>
      one?.toLowerCase().includes(part),
    );
  };
}

function selectionOf(calls: readonly CallView[]): Selection {
  const digest = sha256(calls.map(({ id, revision }) => id + revision).join());
  const short = Buffer.from(digest, 'base64url').toString('hex').slice(0, DIGEST_LENGTH);
  const newest = calls.at(-1);
  return { calls, revision: `${short}-${newest ? begunAtMs(newest) : 0}` };
}

function begunAtMs({ begunAt }: CallView): number {
  return Date.parse(begunAt);
}

function describeResult(forgotten: number, total: number, hasFailed: boolean): string {
  const count = forgotten === total ? total : `${forgotten} of ${total}`;
  const result = `${count} ${total === 1 ? 'call is' : 'calls are'} forgotten.`;
  const retries =
    'Nothing retries them for you, so repeat each request, job or message that is still needed.';
  if (hasFailed)
    return `${result} Then the idempotency store did not respond, so up to ${CHANGES_AT_ONCE} more may be forgotten. List the calls again.`;
  return forgotten === total
    ? `${result} ${retries}`
    : `${result} The others have moved on, or another operator has settled them. ${retries}`;
}

function invalid(why: string): LockConfigInvalidError {
  return new LockConfigInvalidError(`Nothing was changed: ${why}.`);
}

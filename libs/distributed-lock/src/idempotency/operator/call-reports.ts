// Adds failed retries, takeovers, unknown outcomes and operator changes to the activity report that this process
// publishes for the dashboard. `IdempotencyService` calls it with each event of a call.

import { hasCode, shortId, type ReportedRecord, type SettledCall } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import { isRetryableBusyLock } from '../outcomes/busy-locks.js';
import type { IdempotencyHappening } from '../outcomes/idempotency-events.js';
import type { CallName } from './call-view.js';

export type NamedRecord = CallName & { readonly label: string };

export class CallReports {
  /** @param locks without it nothing is reported, because reports are kept in the store of the locks */
  constructor(
    private readonly locks: LockService | undefined,
    private readonly isEncrypted: boolean,
  ) {}

  /** @param isRecovery true for an attempt that a sweep has started, which is no retry of a client */
  note(record: NamedRecord, event: IdempotencyHappening, isRecovery: boolean): void {
    switch (event.type) {
      case 'in-progress':
        if (isRecovery) return;
        return this.locks?.runtime.inspector.mainActivity.noteFailedRetry(this.#reported(record));
      case 'outcome-unknown':
        if (!isRecovery) this.locks?.runtime.inspector.mainActivity.noteFailedRetry(this.#reported(record));
        return this.#noteUnknown(record);
      case 'failed':
        if (event.ending !== 'lapsed' || isRetryableBusyLock(event.cause)) return;
        // The dashboard finds calls with unfinished steps in the journal, so they are not reported here.
        if (!hasCode(event.cause, 'IDEMPOTENCY_UNFINISHED')) this.#noteUnknown(record);
        return;
      case 'lease-lost':
        return this.#noteUnknown(record);
    }
  }

  noteTakeover(label: string): void {
    this.locks?.runtime.inspector.mainActivity.noteTakeover(label);
  }

  /**
   * Publishes an operator's change immediately, because the command line exits before its next periodic report would be
   * sent. Never rejects.
   */
  async publishChange(
    record: NamedRecord,
    change: Pick<SettledCall, 'change' | 'reason' | 'isLogged'>,
    others: readonly NamedRecord[] = [],
  ): Promise<void> {
    await this.locks?.runtime.inspector.publishSettled({
      ...this.#reported(record),
      ...(others.length > 0 && { others: others.map(({ id }) => shortId(id)) }),
      ...change,
    });
  }

  /**
   * Returns the operator changes that any process has published in the last day. Empty if the store keeps no reports,
   * or does not respond.
   */
  async readChanges(): Promise<readonly SettledCall[]> {
    const inspector = this.locks?.runtime.inspector;
    return (await inspector?.snapshot(inspector.mainStore).catch(() => null))?.past.settled ?? [];
  }

  #noteUnknown(record: NamedRecord): void {
    this.locks?.runtime.inspector.mainActivity.noteUnknownOutcome(this.#reported(record));
  }

  #reported({ id, label, key, operation, caller }: NamedRecord): ReportedRecord {
    const isPrivate = this.isEncrypted || operation !== undefined || caller !== undefined;
    return { id, label, key: isPrivate ? '' : key };
  }
}

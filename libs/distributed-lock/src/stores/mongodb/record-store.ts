// The idempotency store on MongoDB. Each transition of `nextRecordState()` is one update of the record's document.

import {
  type ClaimAnswer,
  type FinalAnswer,
  type IdempotencyStore,
  type RecordClaim,
  type RecordEnding,
  type RecordRenewal,
  sameRequest,
  type StoredRecord,
  type StoredResult,
  NAME_END,
  uncountedAttempts,
} from '../../idempotency/index.js';
import type { Fields } from './driver.js';
import {
  all,
  type Case,
  firstOf,
  inMs,
  is,
  isAhead,
  literal,
  msUntil,
  nextToken,
  not,
  NOW,
} from './expressions.js';
import { JOURNAL, MongoJournal } from './journal.js';
import { MongoRenewals } from './renewals.js';
import { COMMANDS_AT_ONCE, type MongoServer } from './server.js';

const RECORDS = 'idempotency_record';
const SCAN_PAGE = 1_000;
const EXISTS = isAhead('$expiresAt');
/** A lapsed record is stored as a running one whose lease has ended. */
const HAS_LAPSED = all(is('$state', 'running'), not(isAhead('$leasedUntil')));
const STATE = { $cond: [EXISTS, { $cond: [HAS_LAPSED, 'lapsed', '$state'] }, 'absent'] };
const RECORD = {
  _id: 0,
  state: STATE,
  attempt: 1,
  fence: 1,
  fingerprint: 1,
  label: 1,
  result: 1,
  leaseRemainingMs: { $cond: [is(STATE, 'running'), msUntil('$leasedUntil'), null] },
  expiresInMs: msUntil('$expiresAt'),
};
const CLAIMED = { ...RECORD, ownerId: 1, takenOver: 1, changedRequest: 1 };
const WITHOUT_NAME = { $last: { $split: ['$label', NAME_END] } };
const FREE = { state: 'absent', ownerId: null, fingerprint: '', label: WITHOUT_NAME, result: null };

interface ClaimedRecord extends StoredRecord {
  readonly ownerId: string | null;
  readonly takenOver: boolean;
  readonly changedRequest: boolean;
}

export class MongoRecordStore implements IdempotencyStore {
  readonly kind = 'mongodb';
  readonly minLeaseMs = 100;
  readonly purgesItself = true;
  readonly claimsAtOnce = COMMANDS_AT_ONCE;
  readonly journal: MongoJournal;
  readonly #renewals: MongoRenewals;

  constructor(private readonly server: MongoServer) {
    this.journal = new MongoJournal(server);
    this.#renewals = new MongoRenewals(server, {
      name: RECORDS,
      isHeld: all(EXISTS, is('$state', 'running')),
      splitsSlowBatches: true,
    });
  }

  open(): Promise<void> {
    return this.server.checking(() => this.server.create(RECORDS));
  }

  async claim(claim: RecordClaim, timeoutMs: number): Promise<ClaimAnswer> {
    const change = {
      query: { _id: claim.id },
      update: claiming(claim),
      upsert: true,
      new: true,
      fields: CLAIMED,
    };
    const record = await this.server.modify<ClaimedRecord>(RECORDS, change, timeoutMs);
    const { state, fence, attempt, takenOver, changedRequest, result } = record;
    if (state === 'running' && record.ownerId === claim.ownerId)
      return { kind: 'claimed', fence, attempt, takenOver, ...(changedRequest && { changedRequest }) };
    if (state === 'abandoned') return { kind: 'abandoned' };
    if (!sameRequest(record.fingerprint, claim.fingerprint)) return { kind: 'mismatch' };
    return result ? { kind: 'done', result } : { kind: 'running', retryAfterMs: record.leaseRemainingMs };
  }

  renew(renewal: RecordRenewal, timeoutMs: number): Promise<'renewed' | 'lost'> {
    return this.#renewals.renew(renewal.id, renewal.ownerId, leased(renewal), timeoutMs);
  }

  async settle(
    id: string,
    ownerId: string,
    ending: RecordEnding | FinalAnswer,
    timeoutMs: number,
  ): Promise<'settled' | 'refused'> {
    return (await this.#change(id, settling(ownerId, ending), timeoutMs)) ? 'settled' : 'refused';
  }

  async resolve(
    id: string,
    result: StoredResult,
    keepMs: number,
    timeoutMs: number,
  ): Promise<'resolved' | 'refused'> {
    const cases: Case[] = [
      [{ $in: [STATE, ['lapsed', 'abandoned']] }, { ...done(result, keepMs), ownerId: null }],
    ];
    return (await this.#change(id, cases, timeoutMs)) ? 'resolved' : 'refused';
  }

  async forget(id: string, timeoutMs: number, fence?: number): Promise<'forgotten' | 'running' | 'absent'> {
    // The document stays, because the next fence must exceed its fence.
    const update = firstOf([not(is(STATE, 'running')), { ...FREE, attempt: 0, expiresAt: NOW }]);
    const query = { _id: id, $expr: EXISTS, ...(fence !== undefined && { fence }) };
    const change = { query, update, fields: { state: STATE } };
    const before = await this.server.modify<StoredRecord | null>(RECORDS, change, timeoutMs);
    if (!before) return 'absent';
    return before.state === 'running' ? 'running' : 'forgotten';
  }

  read(id: string, timeoutMs: number): Promise<StoredRecord | null> {
    return this.server.findOne(RECORDS, { _id: id, $expr: EXISTS }, RECORD, timeoutMs);
  }

  async *scan(timeoutMs: number): AsyncIterable<readonly string[]> {
    for (let after: string | undefined = ''; after !== undefined;) {
      const filter: Fields = { _id: { $gt: after } };
      const query = { filter, projection: { state: 1 }, sort: { _id: 1 }, limit: SCAN_PAGE };
      const page = await this.server.find<{ _id: string; state: string }>(RECORDS, query, timeoutMs);
      yield page.filter(({ state }) => state !== 'done').map(({ _id }) => _id);
      after = page[SCAN_PAGE - 1]?._id;
    }
  }

  purge(): Promise<number> {
    return Promise.resolve(0);
  }

  async resetForTest(): Promise<void> {
    await Promise.all([this.server.clear(RECORDS), this.server.clear(JOURNAL)]);
  }

  close(): Promise<void> {
    return this.server.close();
  }

  /** True if one of the cases applied. */
  #change(id: string, cases: readonly Case[], timeoutMs: number): Promise<boolean> {
    const $expr = all(EXISTS, { $or: cases.map(([condition]) => condition) });
    return this.server.update(RECORDS, { _id: id, $expr }, firstOf(...cases), timeoutMs);
  }
}

function claiming(claim: RecordClaim): readonly Fields[] {
  const { ownerId, fingerprint, takeOver, maxAttempts, untilSettledMs = 0 } = claim;
  const running = {
    ...leased(claim),
    state: 'running',
    ownerId: literal(ownerId),
    fingerprint: literal(fingerprint),
    label: literal(claim.label),
    fence: nextToken('$fence'),
    attempt: { $cond: [EXISTS, { $add: ['$attempt', 1] }, 1] },
    result: null,
  };
  const isComparable = is({ $substrCP: ['$fingerprint', 0, 2] }, fingerprint.slice(0, 2));
  const changedRequest = all(isComparable, not(is('$fingerprint', fingerprint)));
  const mayTakeOver = all(HAS_LAPSED, takeOver, { $lt: ['$attempt', maxAttempts] });
  return firstOf(
    [is(STATE, 'absent'), { ...running, takenOver: false, changedRequest: false }],
    [ownedBy(ownerId), leased(claim)],
    [mayTakeOver, { ...running, takenOver: true, changedRequest }],
    [HAS_LAPSED, abandoned(claim.leaseMs + claim.keepMs + untilSettledMs)],
  );
}

function settling(ownerId: string, ending: RecordEnding | FinalAnswer): readonly Case[] {
  const [isOwned, isCompleted] = [ownedBy(ownerId), ownedBy(ownerId, 'done')];
  const attempt = { $subtract: ['$attempt', uncountedAttempts(ending)] };
  const lapsed = { ownerId: null, leasedUntil: null, attempt };
  switch (ending.kind) {
    case 'done':
      return [
        [isOwned, done(ending.result, ending.keepMs)],
        [isCompleted, {}],
      ];
    case 'answered':
      return [[isCompleted, { result: literal(ending.result) }]];
    case 'freed':
      return [
        [all(isOwned, '$takenOver'), { ...lapsed, expiresAt: inMs(ending.keepMs) }],
        [isOwned, { ...FREE, attempt, expiresAt: { $cond: [attempt, inMs(ending.keepMs), NOW] } }],
      ];
    case 'lapsed':
      return [[isOwned, lapsed]];
    case 'abandoned':
      return [[isOwned, abandoned(ending.keepMs)]];
  }
}

function ownedBy(ownerId: string, state = 'running'): Fields {
  return all(is('$state', state), is('$ownerId', ownerId));
}

function leased({ leaseMs, keepMs }: RecordRenewal): Fields {
  return { leasedUntil: inMs(leaseMs), expiresAt: inMs(leaseMs + keepMs) };
}

function done(result: StoredResult, keepMs: number): Fields {
  return { state: 'done', label: WITHOUT_NAME, result: literal(result), expiresAt: inMs(keepMs) };
}

function abandoned(keepMs: number): Fields {
  return { state: 'abandoned', ownerId: null, expiresAt: inMs(keepMs) };
}

// The lock store on MongoDB, with one document for each key, which also has its wait queue. Acquiring and releasing take one command each.

import {
  type Busy,
  type Grant,
  type Holder,
  type LockClaim,
  LockConfigInvalidError,
  type LockStore,
  type PostedReport,
  probeLock,
  type ProcessRegistry,
  type ReleaseAnswer,
  type ReleaseRequest,
  type RenewalAnswer,
  type WaitQueueChange,
  type WaitQueueState,
} from '../../core/index.js';
import type { Fields } from './driver.js';
import { MONGO_CODES, mongoCodeOf } from './errors.js';
import { firstOf, inMs, is, isAhead, literal, msSince, msUntil, nextToken, not, NOW } from './expressions.js';
import { MongoRenewals } from './renewals.js';
import { BOOT_TIMEOUT_MS, COMMANDS_AT_ONCE, type MongoServer } from './server.js';

const LEASES = 'lock_lease';
const PROCESSES = 'lock_process';
const IS_TAKEN = isAhead('$expiresAt');
const OWNER = { _id: 0, ownerId: 1, token: 1, remainingMs: msUntil('$expiresAt') };
const WAITERS = { $cond: [isAhead('$queuedUntil'), '$waiters', []] };
const GRANT = { ...OWNER, contended: not(is(WAITERS, [])) };
const QUEUE = { waiters: WAITERS, remainingMs: { $cond: [IS_TAKEN, msUntil('$expiresAt'), null] } };

interface Queue extends Pick<WaitQueueState, 'remainingMs'> {
  readonly waiters: readonly string[];
}

export class MongoLockStore implements LockStore {
  readonly kind = 'mongodb';
  readonly tokenOrder = 'time';
  readonly minTtlMs = 100;
  readonly keepsReleasedKeys = true;
  readonly triesAtOnce = COMMANDS_AT_ONCE;
  readonly board: ProcessRegistry;
  readonly #renewals: MongoRenewals;

  constructor(private readonly server: MongoServer) {
    this.board = processRegistry(server);
    this.#renewals = new MongoRenewals(server, { name: LEASES, isHeld: IS_TAKEN, splitsSlowBatches: false });
  }

  open(): Promise<void> {
    return this.server.checking(async () => {
      await this.server.create(LEASES);
      await this.server.create(PROCESSES);
      await probeLock(this, BOOT_TIMEOUT_MS);
    });
  }

  async tryAcquire({ key, ownerId, ttlMs }: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    const expiresAt = inMs(ttlMs);
    const update = firstOf(
      [not(IS_TAKEN), { ownerId: literal(ownerId), token: nextToken('$token'), takenAt: NOW, expiresAt }],
      // A repeated claim may be older than an `extend()`.
      [is('$ownerId', ownerId), { expiresAt: { $max: ['$expiresAt', expiresAt] } }],
    );
    const change = { query: { _id: key }, update, upsert: true, new: true, fields: GRANT };
    const lease = await this.server.modify<Holder & Pick<Grant, 'token' | 'contended'>>(
      LEASES,
      change,
      timeoutMs,
    );
    if (lease.ownerId === ownerId)
      return { kind: 'granted', token: lease.token, ...(lease.contended && { contended: true }) };
    return { kind: 'busy', retryAfterMs: lease.remainingMs };
  }

  renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    return Promise.all(
      claims.map(({ key, ownerId, ttlMs }) =>
        this.#renewals.renew(key, ownerId, { expiresAt: inMs(ttlMs) }, timeoutMs),
      ),
    );
  }

  async release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    const update = [{ $set: { ownerId: '', expiresAt: inMs(request.keepForMs) } }];
    return (await this.server.update(LEASES, heldBy(request), update, timeoutMs)) ? 'released' : 'not-owner';
  }

  /** The queue only decides the order, so neither its reads nor its writes wait for a majority. */
  async updateWaitQueue(change: WaitQueueChange, timeoutMs: number): Promise<WaitQueueState> {
    const { key, add, remove } = change;
    const queue =
      add === '' && remove.length === 0
        ? (await this.server.find<Queue>(LEASES, { filter: { _id: key }, projection: QUEUE }, timeoutMs))[0]
        : (await this.server.send<{ value: Queue | null }>(queueCommand(change), timeoutMs)).value;
    return { waiters: queue?.waiters.join('') ?? '', remainingMs: queue?.remainingMs ?? null };
  }

  async look(key: string, timeoutMs: number): Promise<Holder | null> {
    const view = { ...OWNER, heldMs: msSince('$takenAt') };
    const holder = await this.server.findOne<Holder>(LEASES, { _id: key, $expr: IS_TAKEN }, view, timeoutMs);
    return holder?.ownerId === '' ? { ...holder, token: null } : holder;
  }

  close(): Promise<void> {
    return this.server.close();
  }
}

function heldBy({ key, ownerId }: Pick<LockClaim, 'key' | 'ownerId'>): Fields {
  return { _id: key, ownerId, $expr: IS_TAKEN };
}

function queueCommand({ key, add, remove, ttlMs }: WaitQueueChange): Fields {
  const kept = { $filter: { input: WAITERS, cond: not({ $in: ['$$this', literal(remove)] }) } };
  const $set = {
    waiters: { $concatArrays: [kept, { $setDifference: [literal(add ? [add] : []), kept] }] },
    queuedUntil: inMs(ttlMs),
    // A new document is a free lock, which the TTL index must find.
    expiresAt: { $ifNull: ['$expiresAt', inMs(-ttlMs)] },
  };
  const change = { query: { _id: key }, update: [{ $set }], upsert: add !== '', new: true, fields: QUEUE };
  return { findAndModify: LEASES, ...change, writeConcern: { w: 1 } };
}

function processRegistry(server: MongoServer): ProcessRegistry {
  const write = (update: Fields, timeoutMs: number): Promise<number> =>
    server.write({ update: PROCESSES, updates: [update] }, timeoutMs).catch(explainDenial);
  return {
    async post({ id, text, keepForMs }, timeoutMs) {
      const u = [{ $set: { text: literal(text), postedAt: NOW, expiresAt: inMs(keepForMs) } }];
      await write({ q: { _id: id }, u, upsert: true }, timeoutMs);
    },
    read(timeoutMs) {
      const projection = { _id: 0, text: 1, ageMs: msSince('$postedAt') };
      const filter = { postedAt: { $exists: true }, $expr: isAhead('$expiresAt') };
      return server.find<PostedReport>(PROCESSES, { filter, projection }, timeoutMs).catch(explainDenial);
    },
    async readNote(id, timeoutMs) {
      const note = server.findOne<{ text: string }>(PROCESSES, { _id: `note:${id}` }, { text: 1 }, timeoutMs);
      return (await note.catch(explainDenial))?.text ?? null;
    },
    async swapNote({ id, text, keepForMs }, before, timeoutMs) {
      const u = firstOf([
        is({ $ifNull: ['$text', null] }, before),
        { text: literal(text), expiresAt: inMs(keepForMs) },
      ]);
      await write({ q: { _id: `note:${id}` }, u, upsert: before === null }, timeoutMs);
      return false;
    },
  };
}

function explainDenial(cause: unknown): never {
  if (mongoCodeOf(cause) !== MONGO_CODES.unauthorized) throw cause;
  throw new LockConfigInvalidError(
    `The MongoDB user has no access to the collection "${PROCESSES}", in which processes publish their locks and jobs. Give it the role readWrite.`,
    { cause },
  );
}

// `idempotency_marker` has one document for each committed `attempt.transaction()`. It has no expiry until its call has ended.

import { KEEP_COMMIT_MARKER_MS, type StoredResult } from '../../idempotency/index.js';
import type { DriverSession, Fields } from './driver.js';
import { inMs } from './expressions.js';
import type { MongoServer } from './server.js';

const MARKERS = 'idempotency_marker';
const TIMEOUT_MS = 5_000;
/** `~` sorts after every character of base64url. */
const AFTER_ALL_IDS = '~';

interface CommitMarker {
  readonly _id: string;
  readonly result: StoredResult;
  readonly expiresAt: Date | null;
}

export class CommitMarkerDocuments {
  constructor(private readonly server: MongoServer) {}

  open(): Promise<void> {
    return this.server.checking(() => this.server.create(MARKERS));
  }

  /**
   * Inserts the commit marker, or resolves with the result of the committed one. A read would not conflict with an earlier
   * attempt whose commit is still on its way.
   */
  async claim(session: DriverSession, _id: string): Promise<StoredResult | undefined> {
    const update = { $setOnInsert: { expiresAt: null } };
    const command = { findAndModify: MARKERS, query: { _id }, update, upsert: true };
    return (await this.server.send<{ value: CommitMarker | null }>(command, TIMEOUT_MS, { session })).value
      ?.result;
  }

  async complete(session: DriverSession, _id: string, result: StoredResult): Promise<void> {
    const updates = [{ q: { _id }, u: { $set: { result } } }];
    await this.server.send({ update: MARKERS, updates }, TIMEOUT_MS, { session });
  }

  async findAndKeep(prefix: string): Promise<readonly string[]> {
    const query = {
      filter: { _id: { $gt: prefix, $lt: prefix + AFTER_ALL_IDS } },
      projection: { expiresAt: 1 },
      readConcern: { level: 'linearizable' }, // a deposed primary would miss the latest markers
    };
    const markers = await this.server.find<Omit<CommitMarker, 'result'>>(MARKERS, query, TIMEOUT_MS);
    const ids = markers.map(({ _id }) => _id);
    if (markers.some(({ expiresAt }) => expiresAt)) await this.#setExpiry(ids, null);
    return ids;
  }

  expire(ids: readonly string[], retentionMs: number): Promise<void> {
    return this.#setExpiry(ids, inMs(Math.min(retentionMs, KEEP_COMMIT_MARKER_MS)));
  }

  clear(): Promise<void> {
    return this.server.clear(MARKERS);
  }

  async #setExpiry(ids: readonly string[], expiresAt: Fields | null): Promise<void> {
    const updates = [{ q: { _id: { $in: ids } }, u: [{ $set: { expiresAt } }], multi: true }];
    await this.server.write({ update: MARKERS, updates }, TIMEOUT_MS);
  }
}

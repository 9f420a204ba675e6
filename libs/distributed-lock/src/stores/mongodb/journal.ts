// The journal of the idempotency store on MongoDB: one document for each call with steps.

import type {
  JournalEntry,
  JournalPage,
  JournalPosition,
  JournalStore,
  JournalWrite,
} from '../../idempotency/index.js';
import { all, any, firstOf, inMs, is, isAhead, literal, msSince, not, NOW } from './expressions.js';
import type { MongoServer } from './server.js';

export const JOURNAL = 'idempotency_journal';
const EXISTS = any('$isOpen', isAhead('$expiresAt'));
const ENTRY = { _id: 0, id: 1, fence: 1, version: 1, isOpen: 1, body: 1 };
const INDEXES = [
  { name: 'due', key: { space: 1, isOpen: 1, dueAt: 1 } },
  { name: 'oldest', key: { space: 1, isOpen: 1, openedAt: 1, id: 1 } },
];

type ListedEntry = JournalPage['entries'][number] & { readonly openedAt: Date };

export class MongoJournal implements JournalStore {
  constructor(private readonly server: MongoServer) {}

  open(): Promise<void> {
    return this.server.checking(() => this.server.create(JOURNAL, ...INDEXES));
  }

  get(space: string, id: string, timeoutMs: number): Promise<JournalEntry | null> {
    return this.server.findOne(JOURNAL, { _id: `${space}:${id}`, $expr: EXISTS }, ENTRY, timeoutMs);
  }

  put(space: string, write: JournalWrite, timeoutMs: number): Promise<JournalEntry> {
    const { id, fence, version, isOpen, body, forMs } = write;
    const entry = { space: literal(space), id: literal(id), fence, version, isOpen, body: literal(body) };
    const openedAt = { $cond: ['$isOpen', '$openedAt', NOW] };
    const times = { openedAt, dueAt: inMs(forMs), expiresAt: isOpen ? null : inMs(forMs) };
    const update = firstOf(
      [any(not(EXISTS), all(is('$fence', fence), { $lt: ['$version', version] })), { ...entry, ...times }],
      [{ $lt: ['$fence', fence] }, { fence, version: 0 }],
    );
    const change = { query: { _id: `${space}:${id}` }, update, upsert: true, new: true, fields: ENTRY };
    return this.server.modify(JOURNAL, change, timeoutMs);
  }

  /** Takes one entry with each command. It stops early on a slow server, because a late response would lose all of them. */
  async takeDue(
    space: string,
    limit: number,
    postponeMs: number,
    timeoutMs: number,
  ): Promise<JournalEntry[]> {
    const stopsAtMs = performance.now() + timeoutMs / 2;
    const change = { update: [{ $set: { dueAt: inMs(postponeMs) } }], sort: { dueAt: 1 }, fields: ENTRY };
    const taken: JournalEntry[] = [];
    while (taken.length < limit && performance.now() < stopsAtMs) {
      const query = {
        space,
        isOpen: true,
        id: { $nin: taken.map(({ id }) => id) },
        $expr: { $lte: ['$dueAt', NOW] },
      };
      const entry = await this.server.modify<JournalEntry | null>(JOURNAL, { ...change, query }, timeoutMs);
      if (!entry) break;
      taken.push(entry);
    }
    return taken;
  }

  async postpone(space: string, at: JournalPosition, dueInMs: number, timeoutMs: number): Promise<void> {
    const filter = { _id: `${space}:${at.id}`, isOpen: true, fence: at.fence, version: at.version };
    await this.server.update(JOURNAL, filter, [{ $set: { dueAt: inMs(dueInMs) } }], timeoutMs);
  }

  async list(space: string, cursor: string, limit: number, timeoutMs: number): Promise<JournalPage> {
    const [atMs, id = ''] = cursor.split(':');
    const at = new Date(Number(atMs));
    const query = {
      filter: { space, isOpen: true, $or: [{ openedAt: { $gt: at } }, { openedAt: at, id: { $gt: id } }] },
      projection: { ...ENTRY, openedAt: 1, ageMs: msSince('$openedAt') },
      sort: { openedAt: 1, id: 1 },
      limit: limit + 1,
    };
    const found = await this.server.find<ListedEntry>(JOURNAL, query, timeoutMs);
    const page = found
      .slice(0, limit)
      .map(({ openedAt, ...entry }) => ({ entry, cursor: `${openedAt.getTime()}:${entry.id}` }));
    return {
      entries: page.map(({ entry }) => entry),
      next: (found.length > limit && page.at(-1)?.cursor) || '',
    };
  }

  async count(space: string, minAgeMs: number, timeoutMs: number): Promise<number> {
    // The command `count` cannot read the clock.
    const latest = new Date((await this.now(space, timeoutMs)) - minAgeMs);
    const query = { space, isOpen: true, openedAt: { $lte: latest } };
    return (await this.server.send<{ n: number }>({ count: JOURNAL, query }, timeoutMs)).n;
  }

  async now(_space: string, timeoutMs: number): Promise<number> {
    return (await this.server.hello(timeoutMs)).localTime.getTime();
  }
}

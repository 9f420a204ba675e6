import { AssertionError } from 'node:assert/strict';

import { memoryIdempotencyStore } from 'nestjs-distributed-lock';
import type { JournalStore } from 'nestjs-distributed-lock/store';
import { idempotencyStoreConformance } from 'nestjs-distributed-lock/testing';

import { bareStore } from '../support/bare-store.js';

type Spoil = (honest: JournalStore) => Partial<JournalStore>;

const BROKEN: [fault: string, caughtBy: string, spoil: Spoil][] = [
  [
    'overwrites the steps of an older attempt',
    'responds to random writes',
    (honest) => ({ put: (...args) => honest.put(...args).then(() => honest.put(...args)) }),
  ],
  [
    'reports a rejected write as applied',
    'returns the stored body',
    (honest) => ({ put: (space, write, ms) => honest.put(space, write, ms).then(() => write) }),
  ],
  [
    'cuts a long body',
    'stores any text',
    (honest) => ({
      put: (space, write, ms) => honest.put(space, { ...write, body: write.body.slice(0, 65_535) }, ms),
    }),
  ],
  [
    'retains closed entries for ever',
    'expires a closed entry',
    (honest) => ({
      put: (space, write, ms) => honest.put(space, { ...write, forMs: write.forMs && Infinity }, ms),
    }),
  ],
  [
    'leaves the entries due that it hands out',
    'gives each due entry to one',
    (honest) => ({ takeDue: (space, limit, _, ms) => honest.takeDue(space, limit, 0, ms) }),
  ],
  [
    'postpones an entry that has changed',
    'postpones only',
    (honest) => ({
      postpone: async (space, position, dueInMs, ms) =>
        honest.postpone(space, (await honest.get(space, position.id, ms)) ?? position, dueInMs, ms),
    }),
  ],
  [
    'tells the time in seconds',
    'tells every connection the same time',
    () => ({ now: async () => Math.floor(Date.now() / 1_000) }),
  ],
  [
    'pages by offset',
    'lists each entry that stays open once',
    (honest) => ({
      async list(space, cursor, limit, ms) {
        const { entries } = await honest.list(space, '', 1_000, ms);
        const end = Number(cursor) + limit;
        return { entries: entries.slice(Number(cursor), end), next: end < entries.length ? String(end) : '' };
      },
    }),
  ],
];

function runCase(title: string, spoil: Spoil) {
  const store = memoryIdempotencyStore();
  const honest = store.journal!;
  const changes = spoil(honest);
  const journal = new Proxy(honest, {
    get: (_, name: keyof JournalStore) => changes[name] ?? honest[name].bind(honest),
  });
  const { run } = idempotencyStoreConformance.find(({ name }) => name.startsWith(`journal: ${title}`))!;
  return run({ connect: async () => ({ ...bareStore(store), journal }), purgesItself: false });
}

describe('the conformance cases of the journal', () => {
  it.each(BROKEN)('catch a journal that %s', async (_, caughtBy, spoil) => {
    await runCase(caughtBy, () => ({}));
    await expect(runCase(caughtBy, spoil)).rejects.toThrow(AssertionError);
  });
});

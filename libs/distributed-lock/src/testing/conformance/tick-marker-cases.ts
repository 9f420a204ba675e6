// Conformance cases for the optional methods that make scheduled jobs cheaper. They are internal, so a store without
// them passes in silence.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';

import { notesOf } from '../../core/index.js';
import {
  claimOn,
  LONG_MS,
  newKey,
  shortTtlMs,
  SLACK_MS,
  take,
  TIMEOUT_MS,
  tryFor,
  withStores,
} from './actions.js';
import type { ConformanceCase } from './conformance-case.js';

export const tickMarkerCases: readonly ConformanceCase[] = [
  {
    name: 'marks only free keys, and leaves them taken without an owner',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        if (!one.mark) return;
        const [free, held] = [newKey(), claimOn(newKey())];
        await take(other, held);
        const markers = [held.key, free].map((key) => ({ key, ttlMs: LONG_MS }));
        assert.deepEqual([...(await one.mark(markers, TIMEOUT_MS))], [false, true]);
        assert.equal((await other.look?.(held.key, TIMEOUT_MS))?.ownerId, held.ownerId);
        assert.equal((await other.look?.(free, TIMEOUT_MS))?.ownerId, '');
        assert.equal((await tryFor(other, claimOn(free))).kind, 'busy');
      }),
  },
  {
    name: 'tells only one of several writers that its marker is new',
    run: (harness) =>
      withStores(harness, 4, async (...stores) => {
        if (!stores[0].mark) return;
        const markers = [{ key: newKey(), ttlMs: LONG_MS }];
        const responses = await Promise.all(
          [...stores, ...stores].map(async (store) => store.mark?.(markers, TIMEOUT_MS)),
        );
        assert.equal(responses.flat().filter(Boolean).length, 1);
      }),
  },
  {
    name: 'expires each marker after the TTL of its first write',
    run: (harness) =>
      withStores(harness, 1, async (store) => {
        if (!store.mark) return;
        const ttlMs = shortTtlMs(store);
        const [short, long] = [
          { key: newKey(), ttlMs },
          { key: newKey(), ttlMs: LONG_MS },
        ];
        await store.mark([short, long], TIMEOUT_MS);
        await store.mark([{ ...long, ttlMs }], TIMEOUT_MS);
        await sleep(ttlMs + SLACK_MS);
        assert.deepEqual([...(await store.mark([short, long], TIMEOUT_MS))], [true, false]);
      }),
  },
  {
    name: 'tells which of several keys are held, or kept after a release',
    run: (harness) =>
      withStores(harness, 2, async (one, other) => {
        if (!one.areTaken) return;
        const [held, released, kept] = [claimOn(newKey()), claimOn(newKey()), claimOn(newKey())];
        for (const claim of [held, released, kept]) await take(other, claim);
        await other.release({ ...released, keepForMs: 0 }, TIMEOUT_MS);
        await other.release({ ...kept, keepForMs: LONG_MS }, TIMEOUT_MS);
        const found = await one.areTaken([held.key, released.key, kept.key, newKey()], TIMEOUT_MS);
        assert.deepEqual([...found], [true, false, true, false]);
      }),
  },
  {
    name: 'neither writes nor confirms a note that has changed since it was read',
    run: (harness) =>
      withStores(harness, 1, async (store) => {
        const notes = notesOf(store);
        if (!notes) return;
        const id = newKey();
        const swap = (text: string, before: string | null): Promise<boolean> =>
          notes.swapNote({ id, text, keepForMs: LONG_MS }, before, TIMEOUT_MS);
        await swap('first', null);
        await swap('second', 'first');
        assert.deepEqual([await swap('stale', null), await swap('stale', 'first')], [false, false]);
        assert.equal(await notes.readNote(id, TIMEOUT_MS), 'second');
      }),
  },
];

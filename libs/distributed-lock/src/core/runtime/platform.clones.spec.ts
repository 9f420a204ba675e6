// Clones of a memory snapshot. Each is a copy of the library that has drawn the same random bytes as the other.

import crypto from 'node:crypto';
import { performance } from 'node:perf_hooks';

import { holderNumber } from '../store/permit-slots.js';
import { memoryStore } from '../../stores/memory/index.js';
import { ManualClock } from '../../../test/lock-bench.js';

// Other specs get a platform with seeded ids. The extension `.ts` selects the real one.
jest.mock('./platform.js', () => jest.requireActual('./platform.ts'));

const DAY_MS = 86_400_000;

let entropy: jest.SpyInstance;
let time: jest.SpyInstance;

beforeEach(() => {
  entropy = jest.spyOn(crypto, 'randomFillSync').mockImplementation((bytes) => bytes);
  time = jest.spyOn(performance, 'now').mockReturnValue(1_000);
});
afterEach(() => jest.restoreAllMocks());

async function clone() {
  jest.resetModules();
  const core = await import('../index.js');
  core.newOwnerId(); // as its boot does
  expect(entropy).toHaveBeenCalled();
  return { ...core, ...(await import('../../locks/index.js')) };
}

describe('clones of one process', () => {
  it('draw different ids without new entropy, once their clocks have differed by a nanosecond', async () => {
    const ids = [await clone(), await clone()].flatMap(({ newOwnerId }, i) => {
      time.mockReturnValueOnce(2_000.0000005 + i / 1e6);
      return Array.from({ length: 300 }, newOwnerId);
    });
    expect(new Set(ids).size).toBe(600);
    expect(new Set(ids.map(holderNumber)).size).toBe(600);
  });

  it('draw different ids at the same instant, if the platform has reseeded them', async () => {
    const [one, other] = [await clone(), await clone()];
    entropy.mockImplementation((bytes: Buffer) => crypto.randomBytes(bytes.length).copy(bytes));
    jest.spyOn(Date, 'now').mockReturnValue(Date.now() + 2_000);
    expect(one.newOwnerId()).not.toBe(other.newOwnerId());
  });

  it('draw different UUIDs', async () => {
    const clones = [await clone(), await clone()];
    time.mockRestore();
    const [one, other] = clones.map(({ newUuid }) => newUuid());
    expect(one).toMatch(/^[\da-f]{8}-[\da-f]{4}-4[\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}$/);
    expect(one).not.toBe(other);
  });

  it.each([0, 3_000])(
    'publish one report each, after a boot that has held a lock for %i ms',
    async (holdMs) => {
      const clock = new ManualClock();
      const store = memoryStore({ clock });
      const services = [await clone(), await clone()].map(
        ({ LockService }) => new LockService({ stores: { default: store }, clock }),
      );
      for (const locks of services) await locks.withLock('boot', () => clock.advance(holdMs));
      await clock.advance(2 * DAY_MS);
      time.mockRestore();

      for (const [i, locks] of services.entries()) await locks.acquire(`loan:${i}`);
      await clock.advance(5_000);
      expect(await store.board!.read(1_000)).toHaveLength(2);
      for (const locks of services) await locks.close(0);
    },
  );
});

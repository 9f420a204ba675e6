import { IdempotencyService, type ClaimAnswer, type IdempotencyStore } from 'nestjs-distributed-lock';

import { claimOn, lapsed, newId } from '../../support/record-steps.js';
import type { RecordPlace } from '../../support/stores.js';

const ROUNDS = 40;
const ROUNDS_AT_ONCE = 20;
const CALLERS = 4;
const LIMIT_MS = 600_000;
/**
 * The timeout of a store command. It is long because 80 commands run at once, so on a busy machine the last ones are
 * slow. It is still short enough that no lease expires meanwhile.
 */
const TIMEOUT_MS = 60_000;
const LONG = { leaseMs: LIMIT_MS, keepMs: LIMIT_MS };

/** Defines the tests in which callers on two store connections compete for one idempotency record. */
export function raceForRecords(start: () => Promise<RecordPlace>): void {
  let place: RecordPlace;
  let stores: readonly [IdempotencyStore, IdempotencyStore];

  beforeAll(async () => {
    place = await start();
    stores = [place.connect(), place.connect()];
  });
  afterAll(async () => {
    await Promise.all(stores.map((store) => store.close()));
    await place.stop();
  });

  /**
   * Sends `CALLERS` concurrent claims of record `id`, alternating between two store connections. Returns each claim's
   * owner and response.
   */
  function claimConcurrently(id: string): Promise<{ ownerId: string; response: ClaimAnswer }[]> {
    const claims = Array.from({ length: CALLERS }, () => claimOn(id, LONG));
    const sent = claims.map(async (claim, i) => {
      const store = stores[i % 2] as IdempotencyStore;
      return { ownerId: claim.ownerId, response: await store.claim(claim, TIMEOUT_MS) };
    });
    return Promise.all(sent);
  }

  async function round(): Promise<{ first: number; second: number; rises: boolean }> {
    const id = newId();
    const first = (await claimConcurrently(id)).filter(({ response }) => response.kind === 'claimed');
    await stores[0].settle(id, first[0]?.ownerId ?? '', lapsed(true), TIMEOUT_MS);
    const second = (await claimConcurrently(id)).filter(({ response }) => response.kind === 'claimed');
    const [one, two] = [first[0]?.response, second[0]?.response];
    const rises =
      one?.kind === 'claimed' && two?.kind === 'claimed' && two.fence > one.fence && two.takenOver;
    return { first: first.length, second: second.length, rises };
  }

  it(
    `has exactly one winner in ${ROUNDS} rounds of first claims and of take-overs, and the fence rises`,
    async () => {
      const odd: unknown[] = [];
      for (let done = 0; done < ROUNDS; done += ROUNDS_AT_ONCE) {
        const rounds = await Promise.all(Array.from({ length: ROUNDS_AT_ONCE }, () => round()));
        odd.push(...rounds.filter(({ first, second, rises }) => first !== 1 || second !== 1 || !rises));
      }
      expect(odd).toEqual([]);
    },
    LIMIT_MS,
  );

  it(
    'of 50 calls in two processes ends with one execution and 49 equal results, or rejections where they may not wait',
    async () => {
      const services = stores.map((store) => new IdempotencyService({ store }));
      const reads = jest.spyOn(stores[0], 'read');
      let runs = 0;
      const call = (i: number, key: string, waitMs: number, until: Promise<void>): Promise<unknown> =>
        (services[i % 2] as IdempotencyService)
          .runOnce(key, { waitMs }, async () => {
            runs += 1;
            await until;
            return { total: 10n, paidAt: new Date(5) };
          })
          .catch((error: { code: string; outcome: string }) => `${error.code}, ${error.outcome}`);
      const allSent = gate();
      const waiting = Array.from({ length: 50 }, (_, i) => call(i, 'waiting', 60_000, allSent.passed));
      while (reads.mock.calls.length < 25) await new Promise((resolve) => setImmediate(resolve));
      allSent.open();
      expect(await Promise.all(waiting)).toEqual(
        Array.from({ length: 50 }, () => ({ total: 10n, paidAt: new Date(5) })),
      );
      expect(runs).toBe(1);
      const rejected = gate();
      let rejections = 0;
      const nonWaiting = Array.from({ length: 50 }, (_, i) =>
        call(i, 'no wait', 0, rejected.passed).then((response) => {
          if (response !== 'IDEMPOTENCY_IN_PROGRESS, not-started') return;
          rejections += 1;
          if (rejections === 49) rejected.open();
        }),
      );
      await Promise.all(nonWaiting);
      expect(rejections).toBe(49);
      expect(runs).toBe(2);
    },
    LIMIT_MS,
  );
}

/** A promise that a test settles by hand. */
function gate(): { readonly passed: Promise<void>; open(): void } {
  let open!: () => void;
  const passed = new Promise<void>((resolve) => (open = resolve));
  return { passed, open };
}

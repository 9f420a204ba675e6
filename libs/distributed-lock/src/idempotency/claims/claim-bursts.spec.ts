import { setImmediate as nextIteration } from 'node:timers/promises';

import * as fc from 'fast-check';

import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import { ClaimBursts } from './claim-bursts.js';

const seed = Number(process.env['SEED'] ?? 1);

function startBurst(kind: string, size: number) {
  const store = Object.assign(memoryIdempotencyStore(), { kind });
  const claim = jest.spyOn(store, 'claim');
  const service = new IdempotencyService({ store });
  const pay = (id: number) =>
    service.runOnce(`k${id}`, {}, () => 'paid').catch(({ code }: { code: string }) => code);
  return { service, claim, results: Promise.all(Array.from({ length: size }, (_, id) => pay(id))) };
}

async function flushPromises() {
  for (let i = 0; i < 200; i += 1) await Promise.resolve();
}

describe('a burst of claims', () => {
  it('is sent after it has started, one group in each turn of the event loop', async () => {
    const { claim, results } = startBurst('remote', 300);
    expect(claim).toHaveBeenCalledTimes(0);
    await flushPromises();
    expect(claim).toHaveBeenCalledTimes(128);
    await nextIteration();
    expect(claim).toHaveBeenCalledTimes(256);
    expect(await results).toEqual(Array(300).fill('paid'));
  });

  it('needs no turn of the event loop in memory', async () => {
    const { results } = startBurst('memory', 300);
    expect(await Promise.race([results, flushPromises()])).toEqual(Array(300).fill('paid'));
  });

  it('reports a shutdown for the claims that it has not sent, and no outage', async () => {
    const { service, claim, results } = startBurst('remote', 1_500);
    await flushPromises();
    await service.close({ graceMs: 0 });
    const unsent = (await results).slice(claim.mock.calls.length);
    expect(new Set(unsent)).toEqual(new Set(['SHUTTING_DOWN']));
  });

  it("settles each lock's claims in their order, whichever response or failure comes first", async () => {
    const claim = fc.record({ lock: fc.constantFrom('a', 'b', 'c'), turns: fc.nat(4), fails: fc.boolean() });
    const keepsOrder = fc.asyncProperty(fc.array(claim, { maxLength: 400, size: 'max' }), async (claims) => {
      const bursts = new ClaimBursts();
      const settled: typeof claims = [];
      await Promise.all(
        claims.map(({ lock, turns, fails }) => {
          const response = bursts.admit().then(async () => {
            for (let turn = 0; turn < turns; turn += 1) await nextIteration();
            if (fails) throw new Error('ECONNRESET');
          });
          const note = (hasFailed: boolean) => () => settled.push({ lock, turns, fails: hasFailed });
          return bursts.inOrder(lock, response).then(note(false), note(true));
        }),
      );
      const byLock = (all: typeof claims) => [...all].sort((a, b) => a.lock.localeCompare(b.lock));
      expect(byLock(settled)).toEqual(byLock(claims));
    });
    await fc.assert(keepsOrder, { seed, numRuns: 20 });
  });

  it('does not delay a later call for the lock of a blocked claim', async () => {
    const bursts = new ClaimBursts();
    const claim = (response: unknown) =>
      bursts.inOrder(
        'a',
        bursts.admit().then(() => response),
      );
    void claim(new Promise(() => undefined));
    await nextIteration();
    expect(await Promise.race([claim('claimed'), nextIteration()])).toBe('claimed');
  });
});

import { Injectable } from '@nestjs/common';
import { Idempotent, Locked } from 'nestjs-distributed-lock';

import { Opened } from '../../../support/opened.js';
import { describeWithServers } from '../../../support/servers/index.js';
import { boot, countOutcomes, logLongestPause, outcomeOf } from './application.js';
import { postgres, redis } from './slow-stores.js';

/** Longer than the timeout of a claim. */
const START_OF_LARGE_BURST_MS = 5_500;

@Injectable()
class Loans {
  readonly #latest = new Map<string, number>();
  overtaken = 0;

  @Idempotent('instalment:<loanId>:<position>')
  @Locked('loan:<loanId>', { waitMs: 120_000 })
  book(loanId: string, position: number) {
    if (position < (this.#latest.get(loanId) ?? 0)) this.overtaken += 1;
    this.#latest.set(loanId, position);
    return Promise.resolve();
  }

  startBatch(name: string, calls: number, loans: number) {
    const anyLoan = () => `${name}-${Math.floor(Math.random() * loans)}`;
    return Array.from({ length: calls }, (_, position) => outcomeOf(this.book(anyLoan(), position)));
  }
}

for (const { title, kind, start } of [redis, postgres])
  describeWithServers([kind], `a burst of calls, on ${title}`, () => {
    const opened = new Opened();
    logLongestPause();
    const bootLoans = async () => boot(opened, Loans, (await start(opened)).options);

    it('is no outage, although starting it takes longer than the timeout of a claim', async () => {
      const { service, outages } = await bootLoans();
      const calls = service.startBatch('a', 600, 600);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, START_OF_LARGE_BURST_MS);
      expect({ calls: await countOutcomes(calls), outages }).toEqual({ calls: { ok: 600 }, outages: [] });
    });

    it('runs the calls for one lock in their order', async () => {
      const { service } = await bootLoans();
      for (const loans of [30, 150, 600])
        expect(await countOutcomes(service.startBatch(`${loans}`, 1_500, loans))).toEqual({ ok: 1_500 });
      expect(service.overtaken).toBe(0);
    });
  });

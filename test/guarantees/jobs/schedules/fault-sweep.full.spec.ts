// Lets each request to Redis of a tick, of `pause()`, `resume()` and `runNow()` meet each fault. It runs a seeded sample;
// `SWEEP=1` runs all of it. sweep/programs.ts says what must hold.
import { Logger } from '@nestjs/common';
import { isLockError } from 'nestjs-distributed-lock';

import { Opened } from '../../../support/opened.js';
import { seededRandom } from '../../../support/seed.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { type Fault, FAULTS } from './sweep/network.js';
import { type Cell, CLIENTS, play, PROGRAMS } from './sweep/programs.js';

const SHARE = Number(process.env['SWEEP'] ?? 0.02);
/** Most cells only wait for a timeout. */
const CELLS_AT_ONCE = 40;

describeWithServers(['redis'], 'The fault sweep of jobs', () => {
  const opened = new Opened();
  afterEach(() => jest.restoreAllMocks());

  it('finds no lost tick, false outcome or error without a code', async () => {
    const redis = opened.server(await startRedis());
    jest.spyOn(Logger.prototype, 'warn').mockReturnValue();
    const errors = jest.spyOn(Logger.prototype, 'error').mockReturnValue();
    const random = seededRandom('sweep of jobs');

    const programs = Object.keys(PROGRAMS) as Cell['program'][];
    const faultless = programs.flatMap((program) => CLIENTS.map((client) => ({ program, client })));
    // A slow run can include a request of a timer. A fault that is planned for that extra request would never strike.
    const requestCounts = await Promise.all(faultless.map((cell) => play(cell, redis)));
    for (const [position, cell] of faultless.entries())
      requestCounts[position] = Math.min(requestCounts[position]!, await play(cell, redis));
    const cells = faultless.flatMap((cell, position) => {
      const all = Array.from({ length: requestCounts[position]! }).flatMap((_, index) =>
        (Object.keys(FAULTS) as Fault[]).map((fault) => ({ ...cell, plan: { fault, index } })),
      );
      // Each program and client gets one cell at least.
      const ranked = all.map((one) => ({ one, rank: random() })).sort((a, b) => a.rank - b.rank);
      return ranked.slice(0, Math.ceil(SHARE * all.length)).map(({ one }) => one);
    });
    expect(cells.length).toBeGreaterThanOrEqual(faultless.length);

    const failures: string[] = [];
    const queue = cells.values();
    const work = async (): Promise<void> => {
      for (const cell of queue)
        await play(cell, redis).catch((error: unknown) =>
          failures.push(`${JSON.stringify(cell)}: ${String(error)}`),
        );
    };
    await Promise.all(Array.from({ length: CELLS_AT_ONCE }, work));
    process.stdout.write(`The fault sweep of jobs has played ${cells.length} cells.\n`);

    expect(failures).toEqual([]);
    const withoutCode = errors.mock.calls.filter(
      ([logged]) => !isLockError(logged) && !/^\[[A-Z_]+\]|no paper/.test(String(logged)),
    );
    expect(withoutCode).toEqual([]);
  }, 1_800_000);
});

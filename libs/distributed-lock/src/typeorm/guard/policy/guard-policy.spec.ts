import { warningsIn } from '../../../../test/spied-warnings.js';
import type { LockEvent } from '../../../core/index.js';
import { LockService } from '../../../locks/index.js';
import { memoryStore } from '../../../stores/memory/index.js';
import { GuardPolicy } from './guard-policy.js';

afterEach(() => jest.restoreAllMocks());

describe('violations at more than 1,000 places', () => {
  it('are all events, but only the first places are logged and counted', async () => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
    const locks = new LockService({ stores: { default: memoryStore() } });
    const events: LockEvent[] = [];
    locks.events.subscribe((event) => void events.push(event));
    const policy = new GuardPolicy(locks.events, {
      observing: false,
      readBeforeLock: 'warn',
      protectsAllTables: false,
    });
    const report = (line: number) =>
      policy.report({
        kind: 'no-lock',
        entity: 'bill',
        problem: 'has no lock',
        fix: 'Lock it.',
        site: `app.ts:${line}`,
      });

    for (let line = 1; line <= 1_001; line += 1) report(line);
    report(1);
    report(1_001);
    await locks.close(0);

    expect(warningsIn(warn, 'WRITE_WITHOUT_LOCK')).toHaveLength(1_000);
    expect(events.slice(1_000)).toMatchObject([
      { site: 'app.ts:1001', count: 1 },
      { site: 'app.ts:1', count: 2 },
      { site: 'app.ts:1001', count: 1 },
    ]);
  });
});

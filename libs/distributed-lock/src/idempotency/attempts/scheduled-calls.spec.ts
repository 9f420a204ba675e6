import { ManualClock, settled } from '../../../test/lock-bench.js';
import { connectionRefused } from '../../../test/scripted-store.js';
import { warningsIn } from '../../../test/spied-warnings.js';
import { Execution, type ScheduledRun } from '../../core/index.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';

const HOUR_MS = 3_600_000;

function setUp() {
  const clock = new ManualClock(Date.parse('2026-03-02T06:00Z'));
  const store = memoryIdempotencyStore({ clock });
  return { clock, store, calls: new IdempotencyService({ store, clock }) };
}

/** Runs `work` as the scheduler does. Nothing is known of earlier runs of the tick. */
function inTick<T>(run: Omit<ScheduledRun, 'records'>, work: () => T): T {
  const execution = new Execution(new AbortController().signal);
  execution.scheduledRun = { ...run, records: { historyMs: 0, areKept: false, isConfirmed: false } };
  return execution.enter(work);
}

afterEach(() => jest.restoreAllMocks());

describe('a perTick call', () => {
  it('is replayed in a repeat, and rejected once its record may have expired', async () => {
    const { clock, calls } = setUp();
    const plannedAt = new Date(clock.wallMs());
    const fees: string[] = [];
    const bill = (origin?: string) =>
      inTick({ plannedAt, origin }, () =>
        calls.runOnce('fee:42', { perTick: true, retentionMs: HOUR_MS }, ({ key }) => fees.push(key)),
      );
    await bill();
    clock.block(HOUR_MS / 2);
    expect(await bill('repeat')).toBe(1);
    clock.block(HOUR_MS / 2);
    await expect(bill('repeat')).rejects.toThrow('its tick is older than its records are kept');
    expect(fees).toEqual(['fee:42@2026-03-02T06:00:00.000Z']);
  });
});

describe('a replay of the result of an earlier tick', () => {
  it('costs one read for each method and tick, however many keys the method has', async () => {
    const { clock, calls, store } = setUp();
    const read = store.read.bind(store);
    const readIds: string[] = [];
    store.read = (id, timeoutMs) => (readIds.push(id), read(id, timeoutMs));
    const sendReports = async () => {
      for (const key of ['a', 'b', 'c']) await calls.runOnce({ key, operation: 'mail' }, {}, () => 'sent');
    };
    await sendReports();
    await inTick({ plannedAt: new Date(clock.wallMs()) }, sendReports);
    await settled();
    expect(readIds).toHaveLength(1);
  });

  it('is reported by the next tick if the age of the record cannot be read', async () => {
    const { clock, calls, store } = setUp();
    const warnings = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    async function warningsAfterTick(): Promise<number> {
      clock.block(HOUR_MS);
      await inTick({ plannedAt: new Date(clock.wallMs()) }, () => calls.runOnce('report', {}, () => 'sent'));
      await settled();
      return warningsIn(warnings, 'RUN_REPLAYED').length;
    }
    await warningsAfterTick();
    jest.spyOn(store, 'read').mockImplementationOnce(connectionRefused);
    expect([await warningsAfterTick(), await warningsAfterTick()]).toEqual([0, 1]);
  });
});

import { LockService } from '../../locks/index.js';
import { memoryStore } from '../../stores/memory/index.js';
import { CallReports } from './call-reports.js';

it.each([
  ['the retry of a client', false, 1],
  ['a recovery', true, undefined],
])('counts %s that meets a running call as it is', async (_, isRecovery, total) => {
  const locks = new LockService({ stores: { default: memoryStore() } });
  const record = { id: 'id', key: 'payout:42', label: 'payout:<id>' };
  new CallReports(locks, false).note(record, { type: 'in-progress', waitedMs: 0 }, isRecovery);
  expect(locks.runtime.inspector.localActivity().failedRetries?.total).toBe(total);
  await locks.close(0);
});

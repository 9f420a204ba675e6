// Ordinary failures have used up maxAttempts, and the next attempt meets a busy lock.
import { IdempotencyService, LockService, memoryStore, type RunOnceOptions } from 'nestjs-distributed-lock';

import { newId } from '../../support/record-steps.js';
import { describeOnEachStore, type RecordPlace } from '../../support/stores.js';

const FAILURES = 12;

describeOnEachStore('a busy lock after many ordinary failures', (start) => {
  let place: RecordPlace;
  let locks: LockService;
  let replicas: [IdempotencyService, IdempotencyService];

  beforeAll(async () => {
    place = await start();
    locks = new LockService({ stores: { default: memoryStore() } });
    const replica = () => new IdempotencyService({ store: place.connect() });
    replicas = [replica(), replica()];
    await Promise.all(replicas.map((one) => one.open()));
    await locks.acquire('busy');
  });
  afterAll(async () => {
    await Promise.all([...replicas.map((one) => one.close()), locks.close(0)]);
    await place.stop();
  });

  /**
   * Makes several attempts fail, and then one more meet a busy lock. Returns what a retry on another replica then gets.
   */
  async function retryAfter(options: RunOnceOptions<unknown>, beforeBusyLock?: Error) {
    const [one, other] = replicas;
    const key = `order:${newId()}`;
    const failWith = (error: Error) => one.runOnce(key, options, () => Promise.reject(error));
    for (let failed = 0; failed < FAILURES; failed += 1)
      await expect(failWith(new Error('down'))).rejects.toThrow('down');
    if (beforeBusyLock) await failWith(beforeBusyLock).catch(() => undefined);
    await one
      .runOnce(key, options, () => locks.withLock('busy', { waitMs: 0 }, () => 1))
      .catch(() => undefined);
    return other
      .runOnce(key, options, ({ attempt, takenOver }) => ({ attempt, takenOver }))
      .catch(({ code }) => code);
  }

  it('frees the record by default', async () => {
    expect(await retryAfter({ maxAttempts: FAILURES })).toEqual({ attempt: FAILURES + 1, takenOver: false });
  });

  it('does not block the key, and the retry knows that it takes over', async () => {
    expect(await retryAfter({ onCrash: 'rerun', maxAttempts: FAILURES })).toEqual({
      attempt: 1,
      takenOver: true,
    });
  });

  it('keeps the count while maxAttempts is not used up', async () => {
    expect(await retryAfter({ onCrash: 'rerun', maxAttempts: FAILURES + 1 })).toEqual({
      attempt: FAILURES + 1,
      takenOver: true,
    });
  });

  it.each(['reject', () => 'rerun' as const] as const)(
    'blocks the key under onCrash: %p',
    async (onCrash) => {
      expect(await retryAfter({ onCrash })).toBe('IDEMPOTENCY_OUTCOME_UNKNOWN');
    },
  );

  it.each(['stop', 'rerun'] as const)(
    'does not unblock a key after another unknown outcome, under %p',
    async (onCrash) => {
      const unknown = Object.assign(new Error('timeout'), { outcome: 'unknown' });
      expect(await retryAfter({ onCrash }, unknown)).toBe('IDEMPOTENCY_OUTCOME_UNKNOWN');
    },
  );
});

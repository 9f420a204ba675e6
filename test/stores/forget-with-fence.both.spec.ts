import { describeOn, type RecordPlace } from '../support/stores.js';
import { leaveToMatrix } from '../support/suites.js';

const LONG_MS = 60_000;

function forgetsOnlyItsRecord(start: () => Promise<RecordPlace>) {
  it('deletes no newer record when it arrives a second time', async () => {
    const place = await start();
    const store = place.connect();
    try {
      await store.open?.();
      const terms = { id: 'a', fingerprint: '', label: 'pay', leaseMs: LONG_MS, keepMs: LONG_MS };
      const claim = (ownerId: string) =>
        store.claim({ ...terms, ownerId, takeOver: true, maxAttempts: 1 }, LONG_MS);
      await claim('late');
      await store.settle('a', 'late', { kind: 'abandoned', keepMs: LONG_MS }, LONG_MS);
      const { fence } = (await store.read('a', LONG_MS))!;
      expect(await store.forget('a', LONG_MS, fence)).toBe('forgotten');

      await claim('retry');
      const result = { outcome: 'value', codec: 'json', body: '1' } as const;
      await store.settle('a', 'retry', { kind: 'done', result, keepMs: LONG_MS }, LONG_MS);
      expect(await store.forget('a', LONG_MS, fence)).toBe('absent');
      expect(await store.read('a', LONG_MS)).toMatchObject({ state: 'done' });
    } finally {
      await store.close();
      await place.stop();
    }
  });
}

describeOn(['memory', 'redis'], 'forget() with a fence', forgetsOnlyItsRecord);
describeOn(['postgres', 'mariadb', 'sqlite', 'mongodb'], 'forget() with a fence', (start) => {
  leaveToMatrix();
  forgetsOnlyItsRecord(start);
});

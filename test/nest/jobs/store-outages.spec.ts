// What ticks, `pause()`, `resume()` and `runNow()` report when the store fails. test/guarantees/schedules has the sweep
// of such faults on Redis.
import { advance, cluster, DAILY, fail, MINUTE, report, settled, useJobCluster } from './job-cluster.js';

useJobCluster();

const refused = new Error('connection refused');

/** Makes the store reject the writes of the markers that `isLost` selects. */
function refuseMarkers(isLost: (key: string) => boolean) {
  const tryAcquire = cluster.store.tryAcquire.bind(cluster.store);
  return jest
    .spyOn(cluster.store, 'tryAcquire')
    .mockImplementation((claim, ms) => (isLost(claim.key) ? Promise.reject(refused) : tryAcquire(claim, ms)));
}

/** Makes the store reject the requests for markers and locks, until the returned function is called. */
function beginOutage(): () => void {
  const spies = (['tryAcquire', 'renew', 'release', 'look'] as const).map((name) =>
    jest.spyOn(cluster.store, name).mockRejectedValue(refused),
  );
  return () => spies.forEach((spy) => spy.mockRestore());
}

describe('a marker that cannot be written', () => {
  it('after a successful tick is logged with a code at the shutdown', async () => {
    await cluster.boot(report(DAILY, { work: () => void beginOutage() }));
    await advance(MINUTE);
    await cluster.stop();
    expect(cluster.runs).toHaveLength(1);
    expect(cluster.logged('STORE_UNAVAILABLE')).toContainEqual(
      expect.stringMatching(/has succeeded.+refused/),
    );
  });

  it('after a successful runNow() does not report that nothing ran', async () => {
    const work = () => (cluster.runs.length === 2 ? void beginOutage() : fail());
    const { jobs } = await cluster.boot(report(DAILY, { work }));
    await advance(MINUTE);
    const error = jobs.runNow('report').catch((thrown: unknown) => thrown);
    await advance(MINUTE);
    await cluster.stop();
    expect(await error).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'unknown', cause: refused });
    expect(cluster.runs).toHaveLength(2);
  });

  it('before runNow() has started the job reports that nothing ran', async () => {
    const { jobs } = await cluster.boot(report(DAILY));
    await jobs.pause('report');
    await advance(MINUTE);
    refuseMarkers((key) => key.endsWith(' repeat 1'));
    await expect(settled(jobs.runNow('report'))).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
      cause: refused,
    });
    expect(cluster.runs).toEqual([]);
  });
});

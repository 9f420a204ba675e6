// test/packaging/nest-versions.routes.full.spec.ts repeats the deploy on the older versions of Nest.

import { RUNNER } from '../../support/processes/command-line.js';
import { describeWithServers } from '../../support/servers/index.js';
import { deployRentals, NOTHING_LOST, PLATFORMS, RENTALS } from './rentals-deploy.js';

describeWithServers(['redis'], 'a deploy under steady traffic, while Redis stalls', () => {
  describe.each(PLATFORMS)('on %s', (platform) => {
    it.each(['hand-made', 'ours'] as const)('finishes all listeners and the job (lock: %s)', async (lock) => {
      expect(await deployRentals([RUNNER, RENTALS], { lock, platform })).toMatchObject(NOTHING_LOST);
    });
  });

  it('loses accepted work without finishOnShutdown, and logs the name of the option', async () => {
    const variant = { lock: 'ours without the option', platform: 'Express' } as const;
    const { notMailed, archived, logged } = await deployRentals([RUNNER, RENTALS], variant);
    expect(notMailed).not.toEqual([]);
    expect(archived).toBeLessThan(NOTHING_LOST.archived);
    expect(logged).toContainEqual(expect.stringContaining('set finishOnShutdown: true'));
  });
});

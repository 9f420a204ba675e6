// test/packaging/nest-versions.routes.full.spec.ts repeats the deploy on the older versions of Nest.

import { RUNNER } from '../../../support/processes/command-line.js';
import { describeWithServers } from '../../../support/servers/index.js';
import { deployRentals, NOTHING_LOST, PLATFORMS, RENTALS } from './rentals-deploy.js';

describeWithServers(['redis'], 'a deploy under steady traffic, while Redis stalls', () => {
  describe.each(PLATFORMS)('on %s', (platform) => {
    it.each(['hand-made', 'ours'] as const)('finishes all listeners and the job (lock: %s)', async (lock) => {
      expect(await deployRentals([RUNNER, RENTALS], { lock, platform })).toMatchObject(NOTHING_LOST);
    });
  });

  it('loses accepted work with finishOnShutdown: false', async () => {
    const variant = { lock: 'ours without finishing', platform: 'Express' } as const;
    const { notMailed, archived } = await deployRentals([RUNNER, RENTALS], variant);
    expect(notMailed).not.toEqual([]);
    expect(archived).toBeLessThan(NOTHING_LOST.archived);
  });
});

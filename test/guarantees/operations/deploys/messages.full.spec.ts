// Compares a deploy under our lock with one under a hand-made `SET NX` lock, on each transport of messages.
// test/packaging/nest-versions.routes.full.spec.ts repeats it on the older versions of Nest.

import { RUNNER } from '../../../support/processes/command-line.js';
import { inRotation } from '../../../support/rotation.js';
import { describeWithServers } from '../../../support/servers/index.js';
import { CLEAN_ENDING, deployEditor, EDITOR, IN_FLIGHT, TRANSPORTS } from './editor-deploy.js';

describeWithServers(['redis', 'nats', 'rabbitmq'], 'a deploy under messages, beside a slow job', () => {
  it.each(inRotation(Object.entries(TRANSPORTS), 2))(
    'loses no more than a hand-made lock, plus the messages in flight (%s)',
    async (_, transport) => {
      const handMade = await deployEditor([RUNNER, EDITOR], 'hand-made', transport);
      const ours = await deployEditor([RUNNER, EDITOR], 'ours', transport);
      expect(handMade.lost).toBeLessThan(handMade.sent / 4);
      expect(ours.lost).toBeLessThanOrEqual(handMade.lost + IN_FLIGHT);
      expect(ours.ending).toEqual(CLEAN_ENDING);
    },
  );

  it('loses most messages with finishOnShutdown: false', async () => {
    const { lost, sent } = await deployEditor(
      [RUNNER, EDITOR],
      'ours without finishing',
      TRANSPORTS.WebSocket,
    );
    expect(lost).toBeGreaterThan(sent / 4);
  });
});

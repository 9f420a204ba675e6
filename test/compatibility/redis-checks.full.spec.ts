import { Opened } from '../support/opened.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { redisCommand } from '../support/servers/redis-command.js';
import { LAST_RELEASE, Replica } from './releases.js';

jest.setTimeout(180_000);

describeWithServers(['redis'], 'the boot checks of Redis beside the last release', () => {
  const opened = new Opened();

  it('let both releases boot in turn, also after the server has lost appendonly', async () => {
    const { url, port } = opened.server(await startRedis({ appendOnly: true }));
    const replicas = [new Replica(LAST_RELEASE), new Replica('present')];
    opened.atEnd(() => Promise.all(replicas.map((replica) => replica.kill())));
    for (const appendOnly of ['yes', 'no']) {
      await redisCommand(port, 'CONFIG', 'SET', 'appendonly', appendOnly);
      for (const replica of replicas) {
        await replica.do('setNodeEnv', 'production');
        await replica.do('open', { locks: url, records: url });
      }
      expect(await redisCommand(port, 'KEYS', '*idempotency:persistent')).toHaveLength(1);
      for (const replica of replicas) await replica.do('close');
    }
  });
});

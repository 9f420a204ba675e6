import { join } from 'node:path';

import { redisStore } from 'nestjs-distributed-lock/redis';
import * as redis from 'redis';

import { Opened } from '../../support/opened.js';
import { installVersions } from '../../support/other-versions.js';
import { installPinned } from '../../support/pinned-packages.js';
import { describeWithServers } from '../../support/servers/index.js';
import { describeBesideUrl, describeConformance } from './own-client-cases.js';
import { nodeRedisKind, useDeployment } from './own-clients.js';

const UNSUPPORTED = { 'redis-3': 'npm:redis@3.1.2', glide: 'npm:@valkey/valkey-glide@2.5.3' };

function load(set: string): typeof redis {
  return jest.requireActual(join(installVersions(set), 'node_modules/redis'));
}

function loadUnsupported<Package>(name: keyof typeof UNSUPPORTED): Package {
  return jest.requireActual<Package>(join(installPinned('redis-clients', UNSUPPORTED), 'node_modules', name));
}

describeWithServers(['redis'], 'a pool of node-redis', () => {
  const deployment = useDeployment('server');
  const kind = nodeRedisKind(() => redis, 'pool');
  describeBesideUrl(kind, deployment, 'app:');
  describeConformance(kind, deployment, 'app:');
});

describeWithServers(['redis'], 'an earlier node-redis:', () => {
  describe.each([
    ['redis-4', 'server'],
    ['redis-5', 'server'],
    ['redis-5', 'sentinel'],
    ['redis-6.0', 'cluster'],
  ] as const)('%s on a %s', (name, topology) => {
    const deployment = useDeployment(topology);
    const kind = nodeRedisKind(() => load(name), topology);
    describeBesideUrl(kind, deployment);
    describeConformance(kind, deployment);
  });
});

describeWithServers(['redis'], 'the boot rejects', () => {
  const deployment = useDeployment('server');
  const opened = new Opened();
  const expectRejected = (client: unknown, reason: string) =>
    expect(opened.service(redisStore({ client: client as never })).open()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining(reason),
    });

  it.each(['redis-4', 'redis-5'] as const)('a cluster of %s', (name) =>
    expectRejected(
      load(name).createCluster({ rootNodes: [{ url: deployment().url }] }),
      'Upgrade to version 6',
    ),
  );

  it('the legacy mode of node-redis 4', () =>
    expectRejected(
      load('redis-4').createClient({ url: deployment().url, legacyMode: true } as never),
      'legacy mode',
    ));

  it('node-redis 3', async () => {
    const client = loadUnsupported<{ createClient(url: string): { quit(done: () => void): void } }>(
      'redis-3',
    ).createClient(deployment().url);
    opened.atEnd(() => new Promise<void>((resolve) => client.quit(resolve)));
    await expectRejected(client, 'does not return promises');
  });

  it('GLIDE', async () => {
    const { GlideClient } = loadUnsupported<{
      GlideClient: { createClient(options: object): Promise<{ close(): void }> };
    }>('glide');
    const client = await GlideClient.createClient({
      addresses: deployment().masters.map(({ host, port }) => ({ host, port })),
    });
    opened.atEnd(async () => client.close());
    await expectRejected(client, 'has no method evalsha()');
  });
});

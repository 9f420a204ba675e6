import type { LockService } from 'nestjs-distributed-lock';
import { zookeeperStore } from 'nestjs-distributed-lock/zookeeper';

import {
  describeWithServers,
  startZooKeeper,
  startZooKeeperEnsemble,
  zookeeperWord,
  type TestServer,
} from '../../support/servers/index.js';
import { Opened } from '../../support/opened.js';
import {
  expectElectionSurvived,
  expectFreezeSurvived,
  expectRestartSurvived,
  loseData,
} from '../../support/server-trouble.js';

const TIMEOUT_MS = 30_000;
/** Longer than a test may take. */
const LONG_TTL_MS = 100_000;
const claim = { key: 'invoice:1', ownerId: 'a', ttlMs: LONG_TTL_MS };

describeWithServers(['zookeeper'], 'ZooKeeper in trouble', () => {
  const opened = new Opened();

  it('keeps leases, and tokens rise, when the leader of three members stops and another is elected', async () => {
    const members = await startZooKeeperEnsemble(3);
    for (const member of members) opened.server(member);
    const one = serviceAt(members);
    const other = serviceAt([...members].reverse());
    await expectElectionSurvived(() => leaderOf(members), [one, other], LONG_TTL_MS);
  });

  it('notifies the holder in time when it is frozen for two TTLs, and serves the next owner when it resumes', async () => {
    const server = await started();
    await expectFreezeSurvived(server, [serviceAt([server]), serviceAt([server])], {
      ttlMs: 2_000,
      waitMs: 60_000,
    });
  });

  it('keeps a lease over a restart that is shorter than it', async () => {
    const server = await started();
    await expectRestartSurvived(server, () => serviceAt([server]), LONG_TTL_MS);
  });

  it('rejects lower tokens after a loss of data, and names the offset with which they rise again', async () => {
    const server = await started();
    const hosts = `127.0.0.1:${server.port}`;
    const store = opened.store(zookeeperStore({ hosts }));
    let lastToken = 0;
    for (const ownerId of ['a', 'b', 'c']) {
      const response = await store.tryAcquire({ ...claim, ownerId }, TIMEOUT_MS);
      lastToken = response.kind === 'granted' ? response.token : 0;
      await store.release({ ...claim, ownerId, keepForMs: 0 }, TIMEOUT_MS);
    }
    await loseData(server);
    const rejection = async (ownerId: string): Promise<string> => {
      const response = store.tryAcquire({ ...claim, ownerId }, TIMEOUT_MS);
      const message = await response.then(JSON.stringify, (error: Error) => error.message);
      await store.release({ ...claim, ownerId, keepForMs: 0 }, TIMEOUT_MS); // as the core does
      return message;
    };
    const rejections = [await rejection('d'), await rejection('e')]; // one of them may find its old connection broken
    expect(rejections.join('; ')).toMatch(`tokens would fall. Set tokenOffset above ${lastToken} `);
    expect(rejections.join('; ')).not.toMatch('granted');
    const raised = opened.store(zookeeperStore({ hosts, tokenOffset: lastToken }));
    const next = await raised.tryAcquire(claim, TIMEOUT_MS);
    expect(next.kind === 'granted' && next.token).toBeGreaterThan(lastToken);
  });

  async function started(): Promise<TestServer> {
    return opened.server(await startZooKeeper());
  }

  function serviceAt(servers: readonly TestServer[]): LockService {
    const hosts = servers.map(({ host, port }) => `${host}:${port}`);
    return opened.service(zookeeperStore({ hosts }));
  }
});

async function leaderOf(members: readonly TestServer[]): Promise<TestServer> {
  for (const member of members) {
    if (/^Mode: leader/m.test(await zookeeperWord(member.host, member.port, 'srvr'))) return member;
  }
  throw new Error('there is no leader');
}

import { LockService, type LockStore } from 'nestjs-distributed-lock';
import { etcdStore, type EtcdStoreOptions } from 'nestjs-distributed-lock/etcd';

import {
  describeWithServers,
  startEtcd,
  startEtcdCluster,
  type EtcdServer,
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
const LONG_TTL_MS = 200_000;
const claim = { key: 'invoice:1', ownerId: 'a', ttlMs: LONG_TTL_MS };

describeWithServers(['etcd'], 'etcd in trouble', () => {
  const opened = new Opened();

  it('keeps leases, and tokens rise, when the leader of three members stops and another is elected', async () => {
    const members = await startEtcdCluster(3);
    for (const member of members) opened.server(member);
    const hosts = members.map(({ url }) => url);
    const one = serviceAt({ hosts });
    const other = serviceAt({ hosts: [...hosts].reverse() });
    await expectElectionSurvived(() => leaderOf(members), [one, other], LONG_TTL_MS);
  });

  it('notifies the holder in time when it is frozen for two TTLs, and serves the next owner when it resumes', async () => {
    const server = await started();
    const both = [serviceAt({ hosts: server.url }), serviceAt({ hosts: server.url })] as const;
    await expectFreezeSurvived(server, both, { ttlMs: 2_000, waitMs: 60_000 });
  });

  it('keeps a lease over a restart that is shorter than it', async () => {
    const server = await started();
    await expectRestartSurvived(server, () => serviceAt({ hosts: server.url }), LONG_TTL_MS);
  });

  it('rejects lower tokens after a loss of data, and names the offset with which they rise again', async () => {
    const server = await started();
    const store = storeAt({ hosts: server.url });
    for (let i = 0; i < 5; i += 1) {
      await store.tryAcquire(claim, TIMEOUT_MS);
      await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS);
    }
    const last = await store.tryAcquire(claim, TIMEOUT_MS);
    const lastToken = last.kind === 'granted' ? last.token : 0;
    await loseData(server);
    const again = { ...claim, ownerId: 'b' };
    await expect(store.tryAcquire(again, TIMEOUT_MS)).rejects.toThrow(
      new RegExp(`tokens would fall. Set tokenOffset above ${lastToken} `),
    );
    await store.release({ ...again, keepForMs: 0 }, TIMEOUT_MS); // as the core does after an acquire that failed
    const raised = storeAt({ hosts: server.url, tokenOffset: lastToken });
    const next = await raised.tryAcquire(claim, TIMEOUT_MS);
    expect(next.kind === 'granted' && next.token).toBeGreaterThan(lastToken);
  });

  it('logs in, logs in again when its token is no longer known, and never shows the password', async () => {
    const server = await started();
    await withUser(server, 'locks', 'secret');
    const stranger = storeAt({ hosts: server.url });
    await expect(stranger.open?.()).rejects.toThrow(/Pass the right auth/);
    const wrong = storeAt({ hosts: server.url, auth: { username: 'locks', password: 'wrong secret' } });
    const rejection: unknown = await wrong.open?.().catch((error: unknown) => error);
    expect(rejection).toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    expect(String(rejection) + JSON.stringify(rejection)).not.toContain('secret');

    const auth = { username: 'locks', password: 'secret' };
    const elsewhere = storeAt({ hosts: server.url, auth, keyPrefix: 'other/' });
    await expect(elsewhere.open?.()).rejects.toThrow(/may not read and write keys that begin with "other\/"/);
    const service = serviceAt({ hosts: server.url, auth });
    await service.open();
    await (await service.acquire('k')).release();
    await server.kill();
    await server.start(); // simple tokens do not outlive it
    await (await service.acquire('k', { waitMs: 60_000 })).release();
  });

  async function started(): Promise<EtcdServer> {
    return opened.server(await startEtcd());
  }

  const storeAt = (options: EtcdStoreOptions): LockStore => opened.store(etcdStore(options));
  const serviceAt = (options: EtcdStoreOptions): LockService => opened.service(etcdStore(options));
});

async function leaderOf(members: readonly EtcdServer[]): Promise<EtcdServer> {
  for (const member of members) {
    const { header, leader } = await member.send('maintenance/status', {});
    if ((header as { member_id: string }).member_id === leader) return member;
  }
  throw new Error('there is no leader');
}

/** Creates a user for keys that begin with `lock/`, and the root user that etcd needs to enable authentication. */
async function withUser(server: EtcdServer, name: string, password: string): Promise<void> {
  const perm = { permType: 'READWRITE', key: base64('lock/'), range_end: base64('lock0') };
  await server.send('auth/user/add', { name: 'root', password: 'root secret' });
  await server.send('auth/role/add', { name: 'root' });
  await server.send('auth/user/grant', { user: 'root', role: 'root' });
  await server.send('auth/user/add', { name, password });
  await server.send('auth/role/add', { name: 'locker' });
  await server.send('auth/role/grant', { name: 'locker', perm });
  await server.send('auth/user/grant', { user: name, role: 'locker' });
  await server.send('auth/enable', {});
}

const base64 = (text: string): string => Buffer.from(text).toString('base64');

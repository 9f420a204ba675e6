import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from 'node:tls';

import { ACL, createClient, Id, Permission } from 'node-zookeeper-client';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { locate } from './binaries.mjs';
import { certificates, writeCertificates } from './certificates.js';
import { freePort } from './free-port.js';
import { startServer, type TestServer } from './private-server.js';
import { ping } from './redis-server.js';
import { zookeeperWord } from './zookeeper-server.js';

export const PASSWORD = 's3cret@:/?#%,&=+$ü';
export const LOGIN = `app:${encodeURIComponent(PASSWORD)}`;

/** `port` requires TLS and has the user `app`, with the documented permissions. `adminPort` is plaintext, for the test. */
export interface SecuredServer extends TestServer {
  readonly adminPort: number;
  /** With the login, without the CA. */
  readonly storeUrl: string;
}

/** A named code block of the manual, so that the manual lists what is tested. */
export function documentedPermissions(name: string): string {
  const path = `docs/production/store/${name.startsWith('redis') ? 'redis' : 'consensus'}.md`;
  const page = readFileSync(join(REPOSITORY, path), 'utf8');
  const block = new RegExp(`\`text \\[${name}\\]([^\`]+)`).exec(page)?.[1];
  if (!block) throw new Error(`The manual lists no permissions for ${name}.`);
  return block.trim();
}

export async function startSecuredRedis(
  kind: 'redis' | 'valkey' = 'redis',
  settings: readonly string[] = [],
  moreRules = '',
): Promise<SecuredServer> {
  const adminPort = await freePort();
  const isSentinel = settings.some((line) => line.startsWith('sentinel '));
  const rules = isSentinel ? '+sentinel' : documentedPermissions('redis').replaceAll('\n', ' ');
  const server = await startServer({
    kind,
    url: (host, port) => `${kind}s://${LOGIN}@${host}:${port}`,
    command: ({ folder, port }) => {
      const { ca, cert, key } = writeCertificates(folder);
      const file = writeLines(join(folder, 'server.conf'), [
        ...['bind 127.0.0.1', `port ${adminPort}`, `tls-port ${port}`, `unixsocket ${folder}/socket`],
        ...[`tls-ca-cert-file ${ca}`, `tls-cert-file ${cert}`, `tls-key-file ${key}`, 'tls-auth-clients no'],
        `user app on #${createHash('sha256').update(PASSWORD).digest('hex')} ${rules} ${moreRules}`,
        ...settings,
      ]);
      return { program: `${kind}-server`, args: isSentinel ? [file, '--sentinel'] : [file] };
    },
    checkReady: (host) => ping(host, adminPort),
  });
  return Object.assign(server, { adminPort, storeUrl: server.url });
}

/** Issues JWTs, which any change to users or roles makes outdated. */
export async function startSecuredEtcd(): Promise<SecuredServer> {
  const [adminPort, peerPort] = [await freePort(), await freePort()];
  const server = await startServer({
    kind: 'etcd',
    url: (host, port) => `etcd:https://${LOGIN}@${host}:${port}`,
    command: ({ folder, port }) => {
      const { cert, key } = writeCertificates(folder);
      const [clients, peer] = [
        `https://127.0.0.1:${port},http://127.0.0.1:${adminPort}`,
        `http://127.0.0.1:${peerPort}`,
      ];
      const args = [
        ...[`--listen-client-urls=${clients}`, `--advertise-client-urls=${clients}`],
        ...[
          `--listen-peer-urls=${peer}`,
          `--initial-advertise-peer-urls=${peer}`,
          `--initial-cluster=default=${peer}`,
        ],
        ...[`--cert-file=${cert}`, `--key-file=${key}`, '--bcrypt-cost=4', '--unsafe-no-fsync'],
        `--auth-token=jwt,priv-key=${key},sign-method=ES256`,
      ];
      return { program: 'etcd', args };
    },
    checkReady: async () => void (await request(adminPort, 'POST', '/v3/auth/user/list', {})),
  });
  const [permission = '', prefix = ''] = documentedPermissions('etcd').split(' ');
  const auth = (path: string, body: object) => request(adminPort, 'POST', `/v3/auth/${path}`, body);
  for (const name of ['root', 'app']) {
    await auth('user/add', { name, password: PASSWORD });
    await auth('role/add', { name });
    await auth('user/grant', { user: name, role: name });
  }
  const perm = {
    permType: permission.toUpperCase(),
    key: btoa(prefix),
    range_end: btoa(prefix.replace(/\/$/, '0')),
  };
  await auth('role/grant', { name: 'app', perm });
  await auth('enable', {});
  return Object.assign(server, { adminPort, storeUrl: server.url });
}

export async function asEtcdRoot({ adminPort }: SecuredServer, path: string, body: object): Promise<void> {
  const { token = '' } = await request(adminPort, 'POST', '/v3/auth/authenticate', {
    name: 'root',
    password: PASSWORD,
  });
  await request(adminPort, 'POST', `/v3/${path}`, body, { authorization: token });
}

export async function startSecuredConsul(): Promise<SecuredServer> {
  const adminPort = await freePort();
  const ports = {
    http: adminPort,
    server: await freePort(),
    serf_lan: await freePort(),
    dns: -1,
    serf_wan: -1,
  };
  const put = (path: string, body: object) =>
    request(adminPort, 'PUT', `/v1/${path}`, body, { 'x-consul-token': 'admin' });
  const server = await startServer({
    kind: 'consul',
    url: (host, port) => `https://${host}:${port}`,
    command: ({ folder, port }) => {
      const { ca, cert, key } = writeCertificates(folder);
      const settings = {
        ...{ server: true, bootstrap: true, data_dir: folder, bind_addr: '127.0.0.1' },
        ...{ ca_file: ca, cert_file: cert, key_file: key, disable_update_check: true },
        ports: { ...ports, https: port },
        performance: { raft_multiplier: 1 },
        acl: { enabled: true, default_policy: 'deny', tokens: { master: 'admin', agent: 'admin' } },
      };
      const file = writeLines(join(folder, 'consul.json'), [JSON.stringify(settings)]);
      return { program: 'consul', args: ['agent', `-config-file=${file}`] };
    },
    checkReady: async () => {
      await put('session/create', {});
      await put('acl/policy', { Name: 'app', Rules: documentedPermissions('consul') });
    },
  });
  const { SecretID } = await put('acl/token', { Policies: [{ Name: 'app' }] });
  return Object.assign(server, {
    adminPort,
    storeUrl: `consul:https://:${SecretID}@127.0.0.1:${server.port}`,
  });
}

export async function startSecuredZooKeeper(): Promise<SecuredServer> {
  const adminPort = await freePort();
  const server = await startServer({
    kind: 'zookeeper',
    url: (host, port) => `zookeeper://${LOGIN}@${host}:${port}/billing?ssl=true`,
    command: ({ folder, port, binaries }) => {
      const keyStore = writeLines(join(folder, 'keys.pem'), [certificates().key, certificates().cert]);
      const file = writeLines(join(folder, 'zoo.cfg'), [
        ...[`dataDir=${folder}`, 'forceSync=no', 'admin.enableServer=false', 'tickTime=2000'],
        ...[`clientPort=${adminPort}`, 'clientPortAddress=127.0.0.1'],
        ...[`secureClientPort=${port}`, 'secureClientPortAddress=127.0.0.1'],
        ...[`ssl.keyStore.location=${keyStore}`, 'ssl.clientAuth=none'],
        `ssl.trustStore.location=${writeCertificates(folder).ca}`,
        'serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory',
      ]);
      const jars = [binaries.jars, locate('netty')?.jars].flat().join(':');
      const small = ['-Xmx128m', '-XX:+UseSerialGC', '-XX:TieredStopAtLevel=1'];
      return {
        program: 'java',
        args: [
          ...small,
          '-Dfile.encoding=UTF-8',
          '-cp',
          jars,
          'org.apache.zookeeper.server.ZooKeeperServerMain',
          file,
        ],
      };
    },
    checkReady: async (host, port) => {
      if (!(await zookeeperWord(host, adminPort, 'srvr')).includes('Mode:'))
        throw new Error('not serving yet');
      const socket = connect({ host, port, ca: certificates().ca });
      await once(socket, 'secureConnect').finally(() => socket.destroy());
    },
  });
  await restrictZooKeeper(adminPort);
  return Object.assign(server, { adminPort, storeUrl: server.url });
}

async function restrictZooKeeper(port: number): Promise<void> {
  const client = createClient(`127.0.0.1:${port}`);
  const step = (send: (done: (error: unknown) => void) => void) =>
    new Promise<void>((resolve, reject) =>
      send((error) => (error ? reject(new Error('ZooKeeper setup failed', { cause: error })) : resolve())),
    );
  const user = new Id('digest', `app:${createHash('sha1').update(`app:${PASSWORD}`).digest('base64')}`);
  const names = documentedPermissions('zookeeper').split(' ') as (keyof typeof Permission)[];
  const allowed = names.reduce((bits, name) => bits | Permission[name], 0);
  client.connect();
  try {
    await step((done) => client.mkdirp('/billing/locks', done));
    await step((done) => client.setACL('/billing/locks', [new ACL(allowed, user)], done));
    for (const path of ['/billing', '/'])
      await step((done) => client.setACL(path, [new ACL(Permission.ALL, new Id('digest', 'admin:x'))], done));
  } finally {
    client.close();
  }
}

function writeLines(file: string, lines: readonly string[]): string {
  writeFileSync(file, `${lines.join('\n')}\n`);
  return file;
}

async function request(port: number, method: string, path: string, body: object, headers = {}) {
  const options = { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(10_000) };
  const response = await fetch(`http://127.0.0.1:${port}${path}`, options);
  if (!response.ok) throw new Error(await response.text());
  return (await response.json()) as Record<string, string>;
}

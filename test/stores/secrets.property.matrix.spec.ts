import { once } from 'node:events';
import { connect, createServer, type AddressInfo } from 'node:net';
import { pipeline } from 'node:stream';
import { inspect } from 'node:util';

import * as fc from 'fast-check';
import { parseStoreAddress, storesAt, type LockStore, type StoreUrlOptions } from 'nestjs-distributed-lock';
import { consulStore } from 'nestjs-distributed-lock/consul';
import { etcdStore } from 'nestjs-distributed-lock/etcd';
import { redisStore } from 'nestjs-distributed-lock/redis';

import { withoutPassword } from '../../libs/distributed-lock/test/setup-internals.js';
import { Opened } from '../support/opened.js';
import { certificates } from '../support/servers/certificates.js';
import { describeWithServers, startMariaDb, startPostgres } from '../support/servers/index.js';
import { startSecuredRedis } from '../support/servers/secured-stores.js';

const SEED = 2024;
const TLS_HANDSHAKE = '\x16';
const host = '127.0.0.1';
/** The marker is at both ends, so a partly leaked password is found too. */
const passwords = fc
  .string({ unit: fc.constantFrom(...'@:/?#%,&=+;"\'\\a1'), maxLength: 5 })
  .map((middle) => `s3cret${middle}s3cret`);
const quotings = fc.constantFrom('_', ' _', '_\n', '"_"', "'_' ");
const opened = new Opened();

/** Records what each connection sends. Without a target, it hangs up after the first bytes. */
async function startRelay(target?: number) {
  const connections: string[][] = [];
  const relay = createServer((socket) => {
    const chunks: string[] = [];
    connections.push(chunks);
    socket
      .setNoDelay()
      .on('error', () => undefined)
      .on('data', (bytes) => chunks.push(bytes.toString('latin1')));
    if (target) pipeline(socket, connect({ port: target, host, noDelay: true }), socket, () => undefined);
    else socket.once('data', () => socket.destroy());
  }).listen(0, host);
  await once(relay, 'listening');
  opened.atEnd(() => Promise.resolve(relay.close()));
  return {
    port: (relay.address() as AddressInfo).port,
    take: () => connections.splice(0).map((chunks) => chunks.join('')),
  };
}

type Form = (input: { port: number; password: string; quoting: string }) => LockStore | Promise<LockStore>;

const url =
  (template: string, options?: StoreUrlOptions): Form =>
  async ({ port, password, quoting }) => {
    const text = template.replaceAll('*', `app_user:${encodeURIComponent(password)}@${host}:${port}`);
    return (await storesAt(quoting.replace('_', text), { ...options, migrationMs: 0 })).locks;
  };

/** Every boot fails, because no server knows the user. `plain` is the control, which must look like plaintext. */
async function expectTls(
  target: number | undefined,
  plain: Form,
  forms: Form[],
  isPlaintext = (sent: string) => sent !== '' && !sent.startsWith(TLS_HANDSHAKE),
) {
  const { port, take } = await startRelay(target);
  for (const [i, form] of [...forms, plain].entries()) {
    const property = fc.asyncProperty(passwords, quotings, async (password, quoting) => {
      const store = await form({ port, password, quoting });
      const error = await store.open?.().catch((thrown: unknown) => thrown);
      await store.close();
      expect(error).toHaveProperty('code');
      expect(inspect(error, { depth: null })).not.toContain('s3cret');
      const sent = take();
      expect({ i, connected: sent.length > 0, plaintext: sent.some(isPlaintext) }).toEqual({
        i,
        connected: true,
        plaintext: form === plain,
      });
    });
    await fc.assert(property, {
      seed: SEED + i,
      numRuns: form === plain ? 1 : 3,
      endOnFailure: true,
    });
  }
}

const tls = { ca: certificates().ca };

describeWithServers(['redis'], 'Redis', () => {
  it('uses TLS however it is requested, and keeps the password out of errors', async () => {
    const server = opened.server(await startSecuredRedis());
    const queries = [
      'ssl=true',
      'tls=1',
      'SSL=True',
      'tls',
      'sslmode=require',
      'ssl_cert_reqs=none',
      'sslTypo=x',
    ];
    const schemes = [
      'rediss://*',
      'REDISS://*',
      'valkeys://*',
      'rediss://*?ssl=false',
      'rediss+cluster://*',
      'rediss+sentinel://*/main',
    ];
    await expectTls(server.port, url('redis://*'), [
      ...queries.map((query) => url(`redis://*?${query}`)),
      ...schemes.map((template) => url(template)),
      ...[
        'redis://*',
        'redis+cluster://*',
        'redis+sentinel://*/main',
        'redlock:redis://*/0,redis://*/1,redis://*/2',
      ].map((template) => url(template, { tls })),
      ({ port }) => redisStore({ url: `REDISS://nobody:s3cret@${host}:${port}` }),
      ({ port }) => redisStore({ url: `${host}:${port},password=s3cret,ssl=True` }),
      ({ port, password }) =>
        redisStore({
          url: `redis://${host}:${port}`,
          access: { username: 'nobody', password, tls },
        } as never),
    ]);
  });
});

it('etcd, Consul and ZooKeeper use TLS however it is requested', async () => {
  await expectTls(undefined, url('etcd://*'), [
    ...['etcd', 'consul', 'zookeeper'].flatMap((kind) => [
      url(`${kind}://*?ssl=true`),
      url(`${kind}://*`, { tls }),
    ]),
    url('etcd:HTTPS://*'),
    url('consul:https://*'),
    ({ port, password }) =>
      etcdStore({ hosts: `http://${host}:${port}`, auth: { username: 'app', password }, tls }),
    ({ port, password }) => consulStore({ url: `http://${host}:${port}`, token: password, tls }),
  ]);
});

describe.each([
  ['postgres', startPostgres, ['sslmode=require', 'sslmode=verify-full', 'ssl=true', 'ssl=1', 'tls=true']],
  [
    'mariadb',
    startMariaDb,
    ['ssl-mode=REQUIRED', 'sslMode=VERIFY_CA', 'ssl=true', 'ssl={}', 'sslaccept=strict'],
  ],
] as const)('%s', (kind, start, queries) => {
  describeWithServers([kind], 'on a server without TLS', () => {
    it('sends no login if TLS is requested', async () => {
      const server = opened.server(await start());
      const base = `${kind}://*/billing`;
      const forms = [...queries.map((query) => url(`${base}?${query}`)), url(base, { tls })];
      // These protocols hash the password, so the user name is what reveals a plaintext login.
      await expectTls(server.port, url(base), forms, (sent) => sent.includes('app_user'));
    });
  });
});

it('masks a password that is not percent-encoded, in URLs and in other connection strings', async () => {
  const schemes = [
    'redis://',
    'redis+sentinel://',
    'redlock:rediss://',
    'postgres://',
    'mysql://',
    'etcd:https://',
    'zookeeper:',
    'jdbc:mysql://',
    '',
  ];
  const templates = fc.constantFrom(
    ...schemes.flatMap((scheme) => [`${scheme}app:*@h:1/0`, `${scheme}:*@h:x`]),
    ...['h:1,password=*,ssl=True', 'host=h password=*', 'Server=h;Password=*', '{"password":"*"}'],
  );
  const property = fc.property(templates, passwords, quotings, (template, password, quoting) => {
    const text = quoting.replace('_', template.replace('*', password));
    let shown = withoutPassword(text);
    try {
      parseStoreAddress(text);
    } catch (error) {
      shown += inspect(error, { depth: null });
    }
    return !shown.includes('s3cret');
  });
  await expect(fc.assert(property, { seed: SEED, numRuns: 500 })).resolves.toBeUndefined();
});

import { inspect } from 'node:util';

import { Logger } from '@nestjs/common';
import { IdempotencyService } from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';

import { eventually, until } from '../../support/eventually.js';
import { runCommand } from '../../support/processes/command-line.js';
import { certificates, clientCertificateQuery } from '../../support/servers/certificates.js';
import { freePort } from '../../support/servers/free-port.js';
import { describeWithServers, startProxy } from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';
import {
  documentedPermissions,
  LOGIN,
  PASSWORD,
  startSecuredRedis,
  type SecuredServer,
} from '../../support/servers/secured-stores.js';
import { boot, bootError, closeApps, expectLocksToWork, trusting } from '../secured.js';
import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';

export function describeSecured(kind: 'redis' | 'valkey') {
  describeWithServers([kind], `${kind} with TLS and a least-privilege user`, () => {
    const running: { stop(): Promise<void> }[] = [];
    let server: SecuredServer;

    async function start(...settings: string[]) {
      const started = await startSecuredRedis(kind, settings);
      running.push(started);
      return started;
    }
    const admin = (command: string, at = server) =>
      redisCommand(at.adminPort, ...(command.split(/\s+/) as [string]));
    const store = (url = server.url) => trusting(url, 'billing:');

    beforeEach(async () => void (server = await start()));
    afterEach(async () => {
      await closeApps();
      await Promise.all(running.splice(0).map((each) => each.stop()));
    });

    it('runs locks, semaphores and idempotent calls without a denied command', async () => {
      await admin(`ACL SETUSER app ${documentedPermissions('redis-scan')}`);
      await expectLocksToWork(store());
      const { app, locks } = await boot(store());
      await locks.withLock('pool', { permits: 2 }, (lease) => lease.extend(30_000));
      await locks.list();
      await app.get(IdempotencyService).runOnce('payment:1', {}, () => 'first');
      const other = await boot('memory:', { idempotency: { store: store() } });
      expect(await other.app.get(IdempotencyService).runOnce('payment:1', {}, () => 'second')).toBe('first');
      const denied = ((await admin('ACL LOG')) as string[][]).map(
        (entry) => entry[entry.indexOf('object') + 1],
      );
      expect(denied.filter((command) => command !== 'client|setinfo')).toEqual([]); // optional, sent by ioredis
    });

    it('lists and settles a stopped call without the permissions of the journal', async () => {
      await admin(`ACL SETUSER app ${documentedPermissions('redis-scan')}`);
      const [{ app }, other] = [await boot(store()), await boot(store())];
      const calls = other.app.get(IdempotencyService);
      const unknown = Object.assign(new Error('no answer'), { outcome: 'unknown' });
      await expect(calls.runOnce('payment:2', {}, () => Promise.reject(unknown))).rejects.toBe(unknown);
      await calls.unfinished(); // It waits until the call is in the index.
      expect(await app.get(IdempotencyService).unfinished()).toMatchObject([{ key: 'payment:2' }]);
      await calls.forget('payment:2');
      expect(await calls.unfinished()).toEqual([]);
    });

    it('names the permissions that the journal lacks, and needs only the documented ones', async () => {
      const records = redisIdempotencyStore({
        url: server.url,
        keyPrefix: 'billing:',
        tls: { ca: certificates().ca },
      });
      running.push({ stop: () => records.close() });
      const journal = records.journal!;
      const entry = { id: 'a', fence: 1, version: 0, isOpen: true, body: '' };
      expect(await journal.get('space', 'a', 5_000)).toBeNull();
      await admin(`ACL SETUSER app ${documentedPermissions('redis-steps')}`);
      for (const command of documentedPermissions('redis-steps').split(' ')) {
        await admin(`ACL SETUSER app ${command.replace('+', '-')}`);
        await expect(journal.open()).rejects.toThrow('rejected a test write');
        await admin(`ACL SETUSER app ${command}`);
      }

      await journal.open();
      await journal.put('space', { ...entry, forMs: 60_000 }, 5_000);
      await journal.postpone('space', entry, 0, 5_000);
      expect(await journal.takeDue('space', 5, 60_000, 5_000)).toEqual([entry]);
      expect((await journal.list('space', '', 5, 5_000)).entries).toMatchObject([entry]);
      for (const write of [{ version: 1 }, { fence: 2 }, { fence: 2, version: 1, forMs: 0 }])
        await journal.put('space', { ...entry, isOpen: false, forMs: 60_000, ...write }, 5_000);
      expect([await journal.count('space', 0, 5_000), await journal.get('space', 'a', 5_000)]).toEqual([
        0,
        null,
      ]);
    });

    it('connects with each URL form', async () => {
      for (const url of [
        ` "redis://${LOGIN}@localhost:${server.port}?ssl_ca_certs=${server.folder}/tls-ca.pem"\n`,
        `rediss://app:${PASSWORD}@127.0.0.1:${server.port}?ssl_cert_reqs=none`,
        `unix://${LOGIN}@${server.folder}/socket`,
      ])
        expect(await (await boot({ url, keyPrefix: 'billing:' })).health()).toBe('up');
    });

    it('connects with the plaintext URLs that redisStore() of 0.2 accepted', async () => {
      const plain = `redis://127.0.0.1:${server.adminPort}`;
      const holder = await boot(plain);
      const { token } = await holder.locks.acquire('invoice:1');
      for (const url of [
        `${plain}?ssl=false&ssl_cert_reqs=none`,
        `${plain}/cache`,
        `redis:///?path=${server.folder}/socket`,
      ]) {
        const { locks } = await boot(() => redisStore({ url }));
        expect((await locks.show('invoice:1')).holder?.token).toBe(token);
      }
    });

    it('presents a client certificate, and names a missing or malformed one', async () => {
      await admin('CONFIG SET tls-auth-clients yes');
      await expectLocksToWork({ ...store(), tls: certificates() });
      await expectLocksToWork(store(`${server.url}?${clientCertificateQuery(server.folder)}`));
      expect(await bootError(store())).toMatch(/client certificate/);
      for (const name of ['ca', 'key'])
        expect(await bootError({ ...store(), tls: { ...certificates(), [name]: 's3cret.pem' } })).toContain(
          'PEM text',
        );
    });

    it('releases a lock under a key prefix with the command that `show` suggests', async () => {
      const { locks } = await boot(store());
      await locks.acquire('invoice:1');
      const url = `${server.url}?sslrootcert=${server.folder}/tls-ca.pem`;
      const { said } = await runCommand(['show', 'invoice:1', '--key-prefix', 'billing:'], url);
      const suggested = /release .* --reason/.exec(said)?.[0].split(' ') ?? [];
      expect(await runCommand([...suggested, 'hangs'], url)).toMatchObject({ code: 0 });
      expect((await locks.show('invoice:1')).holder).toBeNull();
    });

    it('keeps a misplaced URL out of the output of the CLI', async () => {
      for (const args of [
        ['show', 'invoice:1', server.url],
        ['show', 'invoice:1', '--store', 'host=db', 'password=s3cret'],
        [
          'ls',
          '--store',
          server.url,
          '--fence',
          `redlock:${[1, 2, 3].map((db) => `redis://s3cret@127.0.0.1:${server.port}/${db}`).join()}`,
        ],
      ]) {
        const { code, complained } = await runCommand(args);
        expect(code).toBe(2);
        expect(complained).not.toContain('s3cret');
      }
    });

    it('names the cause of a failed boot', async () => {
      expect(await bootError(server.url)).toContain('failed the TLS certificate check');
      expect(await bootError(store(server.url.replace('app:', 'nobody:')))).toContain('rejected the login');
      expect(await bootError(trusting(server.url))).toContain('needs the keys "lock:*"');
      expect(await bootError({ url: server.url, tokenOffset: 1 })).toContain('has no option tokenOffset');
      await admin('ACL SETUSER app +select +cluster');
      expect(await bootError(store(`${server.url}/99`))).toContain('has no such database');
      expect(await bootError(store(`redis+cluster:${server.url}`))).toContain('is not in cluster mode');
      for (const command of ['eval', 'evalsha', 'time', 'set', 'get', 'pexpire', 'del']) {
        await admin(`ACL SETUSER app -${command}`);
        expect(`${command}: ${await bootError(store())}`).toContain('rejected a test write');
        await admin(`ACL SETUSER app +${command}`);
      }
    });

    it("boots for a user who is limited to the application's own keys", async () => {
      await admin('ACL SETUSER app resetkeys ~billing:fence ~billing:{invoice:*');
      const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation();
      await expectLocksToWork(store());
      expect(warningsIn(warn, 'RECORDS_NOT_WRITABLE')).toContainEqual(
        expect.stringMatching(/Idempotent calls will fail.*billing:idempotency:/),
      );
      warn.mockRestore();
    });

    it('applies allowEviction to locks and idempotency records', async () => {
      await admin('CONFIG SET maxmemory-policy allkeys-lru');
      expect(await bootError(store())).toContain('allowEviction');
      await expectLocksToWork({ ...store(), allowEviction: true });
    });

    it('fails health and doctor while it is out of memory', async () => {
      const { health } = await boot(store());
      await admin('CONFIG SET maxmemory 1');
      expect(await health()).toBe('down');
      const { said } = await runCommand(['doctor', '--store', `redis://127.0.0.1:${server.adminPort}`]);
      expect(said).toMatch(/cannot grant locks: .*OOM/);
      await admin('CONFIG SET maxmemory 0');
      expect(await health()).toBe('up');
    });

    it('keeps the password out of errors and events while the user is disabled, and recovers', async () => {
      const { locks, health } = await boot(store());
      const seen: unknown[] = [];
      locks.events.subscribe((event) => seen.push(event));
      await admin('ACL SETUSER app off');
      await admin('CLIENT KILL USER app');
      await eventually(async () => {
        await locks.acquire('invoice:1', { waitMs: 0 }).catch((error: unknown) => seen.push(error));
        expect(inspect(seen, { depth: null })).toContain('WRONGPASS');
      });
      expect(inspect(seen, { depth: null })).not.toContain('s3cret');
      await admin('ACL SETUSER app on');
      await until('healthy', async () => (await health()) === 'up');
    });

    it('is unhealthy on a demoted primary, and recovers on its successor', async () => {
      const [proxy, successor] = [await startProxy(server.port), await start()];
      running.push(proxy);
      const { health } = await boot(store(`rediss://${LOGIN}@127.0.0.1:${proxy.port}`));
      await admin(`REPLICAOF 127.0.0.1 ${successor.adminPort}`);
      expect(await health()).toBe('down');
      proxy.switchTo(successor.port);
      await until('healthy', async () => (await health()) === 'up');
    });

    it('locks through a sentinel without a login, with the same login, and with its own', async () => {
      const sentinel = await start('tls-replication yes', `sentinel monitor main 127.0.0.1 ${server.port} 1`);
      const url = `rediss+sentinel://${LOGIN}@127.0.0.1:${sentinel.port}/main`;
      await admin('ACL SETUSER app off', sentinel);
      await expectLocksToWork(store(url));
      const sentinels = [{ host: sentinel.host, port: sentinel.adminPort }];
      const access = { username: 'app', password: PASSWORD, tls: store().tls }; // TLS for the data nodes only
      await expectLocksToWork(() => redisStore({ sentinels, name: 'main', access, keyPrefix: 'billing:' }));
      await admin('ACL SETUSER app on', sentinel);
      await admin('ACL SETUSER default >other', sentinel);
      await expectLocksToWork(store(url));
      await expectLocksToWork(store(`${url}?sentinel_password=other`));
      expect(await bootError(store(`${url}?sentinel_password=s3cret`))).toContain('rejected the login');
    });

    it('locks on a cluster whose first listed node is down', async () => {
      const node = await start(
        'cluster-enabled yes',
        'tls-cluster yes',
        'cluster-announce-ip 127.0.0.1',
        `cluster-port ${await freePort()}`,
      );
      await admin(`ACL SETUSER app ${documentedPermissions('redis-cluster')}`, node);
      await admin('CLUSTER ADDSLOTSRANGE 0 16383', node);
      await until('the cluster is up', async () =>
        String(await admin('CLUSTER INFO', node)).includes('state:ok'),
      );
      await server.kill();
      await expectLocksToWork(store(`redis+cluster:${server.url},${node.url}`));
      expect(await bootError(store(node.url))).toContain('node of a Redis Cluster');
      expect(await bootError(`redis+cluster:${node.url}`)).toContain('certificate');
    });

    it('locks with Redlock', async () => {
      const nodes = [server, await start(), await start()];
      const redlock = store(`redlock:${nodes.map(({ url }) => url).join()}`);
      await expectLocksToWork(redlock);
      for (const node of nodes) await admin('ACL SETUSER app -set', node);
      expect(await bootError(redlock)).toContain('rejected a test write');
    });
  });
}

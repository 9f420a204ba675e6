import { Redis } from 'ioredis';
import { storesAt } from 'nestjs-distributed-lock';
import { inspectRedis, redisStore } from 'nestjs-distributed-lock/redis';

import { run } from '../../../libs/distributed-lock/src/operations/cli/run.js';
import { isServerAway, logWarningsWith } from '../../../libs/distributed-lock/test/setup-internals.js';
import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { freePort } from '../../support/servers/free-port.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';

describeWithServers(['redis'], 'a restricted Redis', () => {
  const opened = new Opened();
  let warnings: string[];

  beforeEach(() => {
    warnings = [];
    logWarningsWith(({ code }) => warnings.push(code));
    jest.spyOn(console, 'warn').mockReturnValue(); // ioredis warns that it cannot run INFO either
  });
  afterEach(() => jest.restoreAllMocks());

  async function server(...settings: string[]) {
    const { url } = opened.server(await startRedis({ appendOnly: true, settings }));
    const admin = new Redis(url);
    opened.atEnd(async () => admin.disconnect());
    await admin.call('ACL', 'SETUSER', 'app', 'on', '>secret', '~*', '&*', '+@all', '-@dangerous');
    return { admin, url: url.replace('//', '//app:secret@') };
  }

  async function boot(url: string, allowEviction?: boolean): Promise<void> {
    const { locks, records } = await storesAt(url, { allowEviction });
    for (const store of [locks, records?.()]) {
      opened.atEnd(async () => store?.close());
      await store?.open?.();
    }
  }

  async function doctor(...args: string[]) {
    let said = '';
    const stream = { write: (text: string) => (said += text) };
    return { code: await run(['doctor', '--store', ...args], { stdout: stream, stderr: stream }), said };
  }

  it('boots with one warning without INFO, and finds the eviction once INFO is allowed', async () => {
    const { admin, url } = await server('--maxmemory-policy', 'allkeys-lru');
    await boot(url);
    expect(warnings).toEqual(['REDIS_NOT_CHECKED']);
    await admin.call('ACL', 'SETUSER', 'app', '+info');
    await expect(boot(url)).rejects.toThrow('it may evict locks');
  });

  it('boots without a warning with allowEviction, or with INFO', async () => {
    const { admin, url } = await server();
    await boot(url, true);
    await admin.call('ACL', 'SETUSER', 'app', '+info');
    await boot(url);
    expect(warnings).toEqual([]);
    expect((await doctor(url)).said).toMatch(/all is well\.\n$/);
  });

  it('warns if INFO omits the eviction policy', async () => {
    const { admin } = await server();
    jest.spyOn(admin, 'info').mockResolvedValue(await admin.info('server'));
    await opened.store(redisStore({ client: admin })).open?.();
    expect(warnings).toEqual(['REDIS_NOT_CHECKED']);
  });

  it.each(['optimistic-volatile', 'eviction'])(
    'is rejected for the unknown policy "%s", until eviction is off or allowed',
    async (policy) => {
      const { admin } = await server();
      const open = (allowEviction = false) =>
        opened.store(redisStore({ client: admin, allowEviction })).open?.();
      const reported = (await admin.info()).replace('noeviction', policy);
      const info = jest.spyOn(admin, 'info').mockResolvedValue(reported);
      await expect(open()).rejects.toThrow(`it may evict locks (maxmemory-policy ${policy})`);
      await open(true);
      info.mockRestore();
      await open();
      expect(warnings).toEqual([]);
    },
  );

  describe('that lacks the command INFO', () => {
    const NO_INFO = ['--rename-command', 'INFO', ''];
    const start = async () => opened.server(await startRedis({ settings: NO_INFO })).url;

    it('boots with one warning, and passes doctor', async () => {
      const url = await start();
      await boot(url);
      expect(warnings).toEqual(['REDIS_NOT_CHECKED']);
      expect(await doctor(url)).toEqual({ code: 0, said: expect.stringContaining('could not be checked') });
    });

    it('notifies its waiters', async () => {
      const store = opened.store(redisStore({ url: await start() }));
      await store.open?.();
      const wake = jest.fn();
      store.watch!('a', wake);
      await eventually(() => expect(wake).toHaveBeenCalled());
    });

    it('boots as a cluster', async () => {
      const settings = [...NO_INFO, '--cluster-enabled', 'yes', '--cluster-announce-ip', '127.0.0.1'];
      const { port } = opened.server(
        await startRedis({ settings: [...settings, '--cluster-port', `${await freePort()}`] }),
      );
      await redisCommand(port, 'CLUSTER', 'ADDSLOTSRANGE', '0', '16383');
      await eventually(async () => expect(await redisCommand(port, 'CLUSTER', 'INFO')).toContain('state:ok'));
      expect(await doctor(`redis+cluster://127.0.0.1:${port}`)).toEqual({
        code: 0,
        said: expect.stringContaining('could not be checked'),
      });
    });

    it("names the option that the application's own client needs", async () => {
      const url = await start();
      const open = async (enableReadyCheck: boolean) => {
        const client = new Redis(url, { enableReadyCheck }).on('error', () => undefined);
        opened.atEnd(async () => client.disconnect());
        await opened.store(redisStore({ client })).open?.();
      };
      await expect(open(true)).rejects.toThrow('enableReadyCheck: false');
      await open(false);
    });
  });

  it.each(['0', '1'])(
    'passes doctor --min-replicas %s, which says what it could not check',
    async (replicas) => {
      const { code, said } = await doctor((await server()).url, '--min-replicas', replicas);
      expect(code).toBe(0);
      expect(said).toMatch(/eviction.*persistence.*replicas.*\+info/);
      expect(said).not.toMatch(/all is well|secret/);
    },
  );

  it('is reported for each server of a Redlock', async () => {
    const urls = (await Promise.all([server(), server(), server()])).map(({ url }) => url);
    const { code, said } = await doctor(`redlock:${urls.join()}`);
    expect([code, said.match(/eviction \(/g)?.length, warnings.length]).toEqual([0, 3, 3]);
  });

  it('can be scanned for crashed calls', async () => {
    const stream = { write: () => undefined };
    const { url } = await server();
    expect(await run(['calls', '--scan', '--store', url], { stdout: stream, stderr: stream })).toBe(0);
  });

  it('gets no script without a key from doctor, which still reads its clock', async () => {
    const { admin } = await server();
    const scripts = jest.spyOn(admin, 'eval');
    await admin.config('RESETSTAT');
    await inspectRedis({ client: admin }, {});
    expect(scripts).not.toHaveBeenCalled();
    expect(await admin.info('commandstats')).toContain('cmdstat_time:calls=1,');
  });

  it('names its connection limit, for which the boot waits', async () => {
    const { url } = await server('--maxclients', '1');
    const error = await boot(url).catch((cause: unknown) => cause);
    expect(error).toMatchObject({ message: expect.stringContaining('connection limit') });
    expect(isServerAway(error)).toBe(true);
  });
});

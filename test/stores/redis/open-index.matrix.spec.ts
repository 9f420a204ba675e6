// Redis finds its stopped calls through an index, which is only a hint.

import { hash } from 'node:crypto';

import type { Redis } from 'ioredis';
import { IdempotencyService, type IdempotencyStore } from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import * as nodeRedis from 'redis';

import { logWarningsWith } from '../../../libs/distributed-lock/test/setup-internals.js';
import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { TIMEOUT_MS } from '../../support/record-steps.js';
import { describeWithServers } from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';
import {
  type ClientKind,
  type Deployment,
  ioredisKind,
  nodeRedisKind,
  useDeployment,
} from './own-clients.js';

const DAY_MS = 86_400_000;
const sha256 = (text: string) => hash('sha256', text, 'base64url');
/** That of an application without a namespace. */
const STOP_MARK = ` #${sha256('').slice(0, 6)}`;
const opened = new Opened();
let tests = 0;
let keyPrefix: string;
let warnings: string[];

beforeEach(() => {
  keyPrefix = `test${(tests += 1)}:`;
  warnings = [];
  logWarningsWith(({ code }) => warnings.push(code));
});

function replicaOn(store: IdempotencyStore) {
  const calls = new IdempotencyService({ store });
  opened.atEnd(() => calls.close({ graceMs: 0 }));
  const listed = async () => (await calls.unfinished()).map(({ key }) => key).sort();

  let owners = 0;
  /** Leaves what a process leaves that is killed in its work. */
  async function kill(key: string, { keepMs = DAY_MS, mark = STOP_MARK } = {}) {
    const id = sha256(JSON.stringify([key, null, null]));
    const label = `${JSON.stringify({ key })}\u001fpay${mark}`;
    const terms = { fingerprint: '', leaseMs: store.minLeaseMs, keepMs, takeOver: true, maxAttempts: 100 };
    await store.claim({ id, ownerId: String((owners += 1)).padStart(32, '0'), label, ...terms }, TIMEOUT_MS);
    await eventually(async () => expect((await store.read(id, TIMEOUT_MS))?.state).not.toBe('running'));
  }
  return { calls, listed, kill };
}

function scenes(deployment: () => Deployment, kind: ClientKind) {
  /** Only the master that has the key accepts the command. */
  const send = (...command: string[]) =>
    Promise.any(deployment().masters.map(({ port }) => redisCommand(port, ...command)));
  const entries = () => send('HLEN', `${keyPrefix}open`);
  async function countOf(command: string) {
    const stats = await Promise.all(
      deployment().masters.map(({ port }) => redisCommand(port, 'INFO', 'commandstats')),
    );
    const counts = stats.join().matchAll(new RegExp(`cmdstat_${command}:calls=(\\d+)`, 'g'));
    return counts.reduce((sum, [, count]) => sum + Number(count), 0);
  }
  async function connect() {
    const { client, stop } = await kind.connect(deployment());
    opened.atEnd(stop);
    return client as Redis;
  }
  async function boot() {
    const client = await connect();
    return replicaOn(redisIdempotencyStore({ client, keyPrefix, requirePersistence: false }));
  }
  /** A replica whose first scan has ended, so that only the index finds further calls. */
  async function bootAndScan() {
    const replica = await boot();
    await replica.listed();
    return replica;
  }
  return { send, entries, countOf, connect, boot, bootAndScan };
}

function findsStoppedCalls(deployment: () => Deployment, kind: ClientKind) {
  const { send, entries, countOf, boot, bootAndScan } = scenes(deployment, kind);

  it('lists a killed call without a scan, and drops its entry once it is settled', async () => {
    const { calls, listed } = await bootAndScan();
    const scans = await countOf('scan');
    await (await boot()).kill('pay:1');
    await eventually(async () => expect(await listed()).toEqual(['pay:1']));
    expect(await countOf('scan')).toBe(scans);
    expect(await calls.forget('pay:1')).toBe('forgotten');
    expect([await listed(), await entries()]).toEqual([[], 0]);
  });

  it("lists another replica's call as soon as that is logged, long before its lease would end", async () => {
    const [{ listed }, other] = [await bootAndScan(), await boot()];
    const unknown = Object.assign(new Error('no answer'), { outcome: 'unknown' });
    await other.calls.runOnce('pay:1', {}, () => Promise.reject(unknown)).catch(() => undefined);
    await eventually(() => expect(warnings).toContain('CALL_STOPPED'));
    expect(await listed()).toEqual(['pay:1']);
  });

  it('finds all calls of a release without the index in its first scan', async () => {
    const old = await boot();
    const keys = Array.from({ length: 30 }, (_, i) => `pay:${i}`).sort();
    await Promise.all(keys.map((key) => old.kill(key)));
    await eventually(async () => expect(await entries()).toBe(30));
    await send('DEL', `${keyPrefix}open`);
    expect(await (await boot()).listed()).toEqual(keys);
    expect(await (await boot()).listed()).toEqual(keys);
  });

  it('says up to when it has the calls without an entry, until a scan has added them', async () => {
    const { calls, listed, kill } = await boot();
    const { scannedAt } = await calls.unfinished();
    expect(scannedAt).toEqual(new Date(Number(await send('HGET', `${keyPrefix}open:scan`, 'lastMs'))));
    await kill('pay:1');
    await eventually(async () => expect(await entries()).toBe(1));
    await send('DEL', `${keyPrefix}open`);
    const { inspector } = (await boot()).calls;
    const lists = [await inspector.page('', 10), await inspector.page('', 10, true)];
    expect([...lists, await inspector.search('pay', 10)]).toMatchObject(
      Array(3).fill({ calls: [], scannedAt: scannedAt!.toISOString() }),
    );
    expect(await inspector.overdue()).toMatchObject({ count: 0, scannedAt: scannedAt!.toISOString() });

    await inspector.scan();
    expect(await listed()).toEqual(['pay:1']);
    expect((await calls.unfinished()).scannedAt).not.toEqual(scannedAt);
  });

  it('keeps the entry of a running call, and none of a duplicate, a result, a replay or a failure', async () => {
    const { calls } = await boot();
    const [begun, finished] = [deferred(), deferred()];
    const running = calls.runOnce('pay:1', {}, () => (begun.resolve(), finished.promise));
    await begun.promise;
    await expect(calls.runOnce('pay:1', { waitMs: 0 }, () => 1)).rejects.toThrow('pay:1');
    await eventually(async () => expect(await entries()).toBe(1));
    finished.resolve();
    await running;
    await calls.runOnce('pay:1', {}, () => undefined);
    await expect(calls.runOnce('pay:2', {}, () => Promise.reject(new Error('no')))).rejects.toThrow('no');
    await eventually(async () => expect(await entries()).toBe(0));
  });

  it('keeps one entry for a call that is killed again and again, and none for one that has expired or may rerun', async () => {
    const { listed, kill } = await bootAndScan();
    for (let i = 0; i < 5; i += 1) await kill('pay:1');
    await kill('expired:1', { keepMs: 1 });
    await kill('repeatable:1', { mark: '' });
    await eventually(async () => expect([await listed(), await entries()]).toEqual([['pay:1'], 1]));
  });
}

describeWithServers(['redis'], 'The index of open records on one server', () => {
  const deployment = useDeployment('server');
  const { send, countOf, boot, bootAndScan } = scenes(deployment, ioredisKind('server'));
  describe('with ioredis', () => findsStoppedCalls(deployment, ioredisKind('server')));
  describe('with node-redis', () =>
    findsStoppedCalls(
      deployment,
      nodeRedisKind(() => nodeRedis, 'server'),
    ));

  async function bootAs(...rules: string[]) {
    await send('ACL', 'SETUSER', 'app', 'reset', 'on', '>secret', '+@all', ...rules);
    const url = deployment().url.replace('//', '//app:secret@');
    return replicaOn(redisIdempotencyStore({ url, keyPrefix, requirePersistence: false }));
  }

  it('costs a call no further script', async () => {
    const { calls } = await boot();
    await calls.runOnce('pay:1', {}, () => 1);
    const before = await countOf('eval(?:sha)?');
    await calls.runOnce('pay:2', {}, () => 1);
    expect((await countOf('eval(?:sha)?')) - before).toBe(2);
  });

  it('rejects the retry of a stopped call that it lacks, and then has it', async () => {
    const [{ listed }, other] = [await bootAndScan(), await boot()];
    await other.kill('pay:1');
    await send('DEL', `${keyPrefix}open`);
    await expect(other.calls.runOnce('pay:1', {}, () => 'ran')).rejects.toMatchObject({
      code: 'IDEMPOTENCY_OUTCOME_UNKNOWN',
    });
    expect(await listed()).toEqual(['pay:1']);
  });

  it('is completed by one replica when the next scan is due', async () => {
    const replicas = [await bootAndScan(), await boot(), await boot()];
    await replicas[0]!.kill('pay:1');
    await send('DEL', `${keyPrefix}open`);
    await send('HSET', `${keyPrefix}open:scan`, 'nextMs', '0');
    const scans = await countOf('scan');
    await Promise.all(replicas.map(({ listed }) => listed()));
    expect((await countOf('scan')) - scans).toBe(1);
    expect(await Promise.all(replicas.map(({ listed }) => listed()))).toEqual(Array(3).fill(['pay:1']));
  });

  it('fails the list, and no call, if its key holds other data', async () => {
    const { calls, listed } = await bootAndScan();
    await send('SET', `${keyPrefix}open`, 'other data');
    expect(await calls.runOnce('pay:1', {}, () => 'paid')).toBe('paid');
    await expect(listed()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('fails the list, and no call, if the user may not write its key', async () => {
    const { calls, listed } = await bootAs(`~${keyPrefix}${'?'.repeat(43)}`);
    expect(await calls.runOnce('pay:1', {}, () => 'paid')).toBe('paid');
    await expect(listed()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('is read while the server is full', async () => {
    const { listed, kill } = await bootAndScan();
    await kill('pay:1');
    await send('HSET', `${keyPrefix}open:scan`, 'nextMs', '0');
    opened.atEnd(() => send('CONFIG', 'SET', 'maxmemory', '0'));
    await send('CONFIG', 'SET', 'maxmemory', '1');
    expect(await listed()).toEqual(['pay:1']);
  });

  it('works without the permission to scan, and says that calls may be missing until that is given', async () => {
    const { calls, listed, kill } = await bootAs('~*', '-scan');
    await kill('pay:1');
    expect(await listed()).toEqual(['pay:1']);
    expect(warnings).toContain('BACKGROUND_TASK_FAILED');
    expect((await calls.inspector.page('', 10)).incomplete).toContain('+scan');
    expect((await calls.inspector.overdue()).incomplete).toContain('+scan');
    const { incomplete, scannedAt } = await calls.unfinished();
    expect([incomplete, scannedAt]).toEqual([expect.stringContaining('+scan'), undefined]);
    await send('ACL', 'SETUSER', 'app', '+scan');
    expect((await calls.inspector.page('', 10)).incomplete).toBeUndefined();
    expect((await calls.unfinished()).incomplete).toBeUndefined();
  });
});

describeWithServers(['redis'], 'The index of open records on a cluster', () => {
  const deployment = useDeployment('cluster');
  const { send, entries, bootAndScan, boot } = scenes(deployment, ioredisKind('cluster'));
  describe('with ioredis', () => findsStoppedCalls(deployment, ioredisKind('cluster')));
  describe('with node-redis', () =>
    findsStoppedCalls(
      deployment,
      nodeRedisKind(() => nodeRedis, 'cluster'),
    ));

  it('is completed by a scan after the write of an entry has failed', async () => {
    const [{ listed }, other] = [await bootAndScan(), await boot()];
    await send('SET', `${keyPrefix}open`, 'rejects each entry');
    await other.kill('pay:1');
    await send('DEL', `${keyPrefix}open`);
    expect(await entries()).toBe(0);
    await other.calls.runOnce('pay:2', {}, () => 'paid');
    await eventually(async () => expect(await listed()).toEqual(['pay:1']));
  });
});

describeWithServers(['redis'], 'The index of open records behind sentinels', () => {
  const deployment = useDeployment('sentinel');
  const { connect, boot, bootAndScan } = scenes(deployment, ioredisKind('sentinel'));
  describe('with ioredis', () => findsStoppedCalls(deployment, ioredisKind('sentinel')));

  it('lists its calls after a failover, and drops the entries of the settled ones', async () => {
    const before = await bootAndScan();
    for (const key of ['pay:1', 'pay:2']) await before.kill(key);
    await before.calls.forget('pay:2');
    const client = await connect();
    await client.set('replicated', '1');
    expect(await client.wait(2, TIMEOUT_MS)).toBe(2);
    await deployment().restart();
    const after = await boot();
    await eventually(async () => expect(await after.listed()).toEqual(['pay:1']));
    expect(await (await connect()).hlen(`${keyPrefix}open`)).toBe(1);
  }, 60_000);
});

// Each edit of docs/upgrading/index.md is made on the release that it is meant for. The page must say which of them hide
// the earlier records, because a retry then runs again.
import { readFileSync } from 'node:fs';
import { stripTypeScriptTypes } from 'node:module';
import { join } from 'node:path';

import { Opened } from '../support/opened.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { LAST_RELEASE, Replica, REPOSITORY, type Release } from './releases.js';
import type { Commands, Edit } from './upgrade-edits-process.js';

const APPLICATION = 'test/compatibility/upgrade-edits-process.ts';

const PAGE = readFileSync(join(REPOSITORY, 'docs/upgrading/index.md'), 'utf8');
const LOGINS = { user: { user: { id: 'ann' } }, session: { session: { userId: 'ann' } } };

type Version = Release | 'present';

describeWithServers(['redis'], 'the upgrade page', () => {
  const opened = new Opened();
  const replicas = new Map<Version, Replica<Commands>>();
  let store: string;
  let calls = 0;

  beforeAll(async () => {
    for (const version of ['1.7', LAST_RELEASE, 'present'] as const)
      replicas.set(version, new Replica(version, APPLICATION));
    const code = stripTypeScriptTypes(/const finalErrors.*?^};$/ms.exec(PAGE)![0]);
    const source = code.slice(code.indexOf('{'), -1);
    await Promise.all(replicas.values().map((replica) => replica.do('setFinalErrors', source)));
  });
  beforeEach(async () => {
    store = opened.server(await startRedis()).url;
    for (const replica of replicas.values()) opened.atEnd(() => replica.do('stop'));
  });
  afterAll(() => Promise.all(replicas.values().map((replica) => replica.kill())));

  async function runs() {
    const counts = await Promise.all(replicas.values().map((replica) => replica.do('runs')));
    return counts.reduce((sum, count) => sum + count);
  }

  /** Sends a request to one application, and its retry to another. */
  async function retry(first: string, second: string) {
    const id = `call-${(calls += 1)}`;
    const send = async (url: string) => {
      const response = await fetch(`${url}/${id}`, { method: 'POST', headers: { 'idempotency-key': id } });
      return `${response.status} ${await response.text()}`;
    };
    const before = await runs();
    const [reply, again] = [await send(first), await send(second)];
    const count = (await runs()) - before;
    if (count !== 1) return count === 2 ? 'runs again' : `never runs: ${reply}`;
    return again === reply ? 'is replayed' : `gets ${again.slice(0, 3)}`;
  }

  it.each<[Edit, keyof typeof LOGINS, string, string]>([
    ['a key for a payment', 'user', 'runs again', 'runs again'],
    ['a key for a job', 'user', 'runs again', 'runs again'],
    ['a fingerprint of all arguments', 'user', 'is replayed', 'is replayed'],
    ['a fingerprint of all arguments', 'session', 'is replayed', 'is replayed'],
    ["caller: 'anybody' under a business key", 'user', 'is replayed', 'is replayed'],
    ["caller: 'anybody' under a business key", 'session', 'is replayed', 'is replayed'],
    ["caller: 'anybody' without a key", 'user', 'runs again', 'runs again'],
    ['idempotency.caller', 'session', 'runs again', 'runs again'],
    ['fingerprint: false', 'user', 'is replayed', 'is replayed'],
    ['finalErrors', 'user', 'is replayed', 'is replayed'],
    ["onCrash: 'rerun'", 'user', 'is replayed', 'is replayed'],
    ['unknownRetentionMs', 'user', 'is replayed', 'is replayed'],
    ['encryption', 'user', 'is replayed', 'gets 500'],
  ])(
    'adds %s, with a %s: an earlier call %s, and on an old replica a later one %s',
    async (edit, login, earlier, later) => {
      const [old, edited, upgraded] = [
        await replicas.get(LAST_RELEASE)!.do('start', store, edit, false, LOGINS[login]),
        await replicas.get(LAST_RELEASE)!.do('start', store, edit, true, LOGINS[login]),
        await replicas.get('present')!.do('start', store, edit, true, LOGINS[login]),
      ];
      expect({
        earlier: await retry(old, edited),
        later: await retry(edited, old),
        upgrade: await retry(edited, upgraded),
        afterwards: await retry(upgraded, upgraded),
        rollback: await retry(upgraded, edited),
      }).toEqual({
        earlier,
        later,
        upgrade: 'is replayed',
        afterwards: 'is replayed',
        rollback: 'is replayed',
      });
    },
  );

  describe('for steps on Redis', () => {
    const boot = (version: Version, options: object) => replicas.get(version)!.do('startWithSteps', options);
    const volatileStore = () => ({ url: store, requirePersistence: false });

    it('sets neither strict nor requirePersistence on 1.7', async () => {
      await expect(boot('1.7', { store, strict: '1.7' })).rejects.toThrow('STEPS_STORE_VOLATILE');
      await expect(boot('1.7', { store: volatileStore(), strict: '1.7' })).rejects.toThrow(
        'requirePersistence',
      );
    });

    it('adds requirePersistence in the deploy of 2.0, and keeps it', async () => {
      await expect(boot('2.0', { store })).rejects.toThrow('requirePersistence: false');
      const [oldest, old, upgraded] = [
        await boot('1.7', { store }),
        await boot('2.0', { store: volatileStore() }),
        await boot('present', { store: volatileStore() }),
      ];
      for (const [first, second] of [
        [oldest, old],
        [old, oldest],
        [old, upgraded],
        [upgraded, old],
      ] as const)
        expect(await retry(first, second)).toBe('is replayed');
    });
  });
});

/* The replicas and the command line of the last release work on a `lock_fence` that has our claims. */
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';

import { describeWithServers } from '../support/servers/index.js';
import { deploy } from './deployment.js';
import { LAST_RELEASE, Replica, REPOSITORY, sourcesOf } from './releases.js';

const runOldCommand = (...args: string[]) =>
  promisify(execFile)(process.execPath, [
    join(REPOSITORY, 'test/support/processes/run-typescript.mjs'),
    join(sourcesOf(LAST_RELEASE), 'libs/distributed-lock/src/cli/main.ts'),
    ...args,
  ]);

describeWithServers(['postgres'], 'the claims of a namespace', () => {
  const cleanups: (() => unknown)[] = [];
  afterEach(async () => {
    for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
  });

  it('are shared with the last release', async () => {
    const deployment = await deploy('postgres');
    const [old, present] = [new Replica(LAST_RELEASE), new Replica('present')];
    cleanups.push(
      () => deployment.stop(),
      () => old.kill(),
      () => present.kill(),
    );
    const { places, sql } = deployment;
    const rows = () =>
      sql.query("SELECT key, owner_id FROM lock_fence WHERE store_id = 'namespace' ORDER BY key");
    await deployment.migrate(await old.do('schema', 'postgres'));
    for (const replica of [present, old]) {
      await replica.do('setNodeEnv', 'production');
      await replica.do('open', places);
      await replica.do('hold', '1', { writer: 'owner' });
      await replica.do('resume', '1');
    }

    // A replica restarts beside the last release.
    await present.do('close');
    await present.do('open', places);
    await present.do('hold', '1', { writer: 'owner' });
    await present.do('resume', '1');

    const token = await old.do('hold', '1', { writer: 'stale' });
    const flags = ['--store', places.locks, '--namespace', 'shop', '--fence', places.database];
    await runOldCommand('doctor', ...flags);
    await runOldCommand(
      'release',
      'account:1',
      '--token',
      `${token}`,
      '--tenant',
      'Nord & Süd',
      '--reason',
      'stuck',
      ...flags,
    );
    await expect(old.do('resume', '1')).rejects.toThrow(/FENCED_OUT|LEASE_LOST/);

    expect(await sql.query('SELECT writer FROM account')).toEqual([{ writer: 'owner' }]);
    // The last release still writes the signatures `keys`, `lock of` and `table`.
    expect(await rows()).toEqual([
      { key: '\\@claim guarded keys account:<>', owner_id: 'shop|account:<>' },
      { key: '\\@claim table public.account', owner_id: 'shop|account:<>' },
      { key: '\\@keys account:<>', owner_id: 'shop' },
      { key: '\\@lock of public.account', owner_id: 'account:<id>' },
      { key: expect.stringMatching(/^\\@passed reads /), owner_id: '' },
      { key: '\\@table public.account', owner_id: 'shop' },
    ]);
  });
});

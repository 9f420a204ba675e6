/* The floor row of `lock_fence` has a third number while a purge is unfinished. The last release works beside it. */
import { eventually } from '../support/eventually.js';
import { Opened } from '../support/opened.js';
import { describeWithServers } from '../support/servers/index.js';
import { deploy } from './deployment.js';
import { LAST_RELEASE, type Neighbour, Replica } from './releases.js';

/** Each hundredth lock of a process checks whether a purge is due. */
const LOCKS = 100;

describeWithServers(['postgres'], 'an unfinished purge of fences', () => {
  const opened = new Opened();

  it.each([LAST_RELEASE, 'present'] as const)(
    'is finished by %s, and stale writes are still rejected',
    async (purger) => {
      const { places, sql, migrate } = opened.server(await deploy('postgres'));
      const start = (version: Neighbour) => {
        const replica = new Replica(version);
        opened.atEnd(() => replica.kill());
        return replica;
      };
      const first = start('present');
      await migrate(await first.do('schema', 'postgres'));
      await first.do('open', places);
      const nowMicros = await first.do('hold', 'first');
      const [{ store_id: storeId }] = await sql.query(`SELECT * FROM lock_fence WHERE token = ${nowMicros}`);
      const insert = (key: string, token: number, ownerId: string) =>
        sql.query('INSERT INTO lock_fence (key, store_id, token, owner_id) VALUES ($1, $2, $3, $4)', [
          key,
          storeId,
          token,
          ownerId,
        ]);
      for (const token of [5, 15, 25]) await insert(`account:${token}`, token, 'gone');
      await insert(`\\=${storeId}`, 20, `30 ${nowMicros} 10`);
      const claim = { key: '\\@claim table account', token: '-1' };
      await sql.query(
        "INSERT INTO lock_fence VALUES ($1, 'namespace', $2, '|account:<>')",
        Object.values(claim),
      );

      const replicas = { [LAST_RELEASE]: start(LAST_RELEASE), present: start('present') };
      for (const replica of Object.values(replicas)) await replica.do('open', places);
      await replicas[purger].do('contend', 'account:busy', LOCKS);

      await eventually(async () => {
        const rows = await sql.query('SELECT * FROM lock_fence WHERE token BETWEEN 5 AND 30 ORDER BY key');
        const [floor] = rows.filter(({ key }) => key.startsWith('\\='));
        expect(Number(floor.token)).toBe(20);
        expect(floor.owner_id).toMatch(/^\d+ \d+$/);
        expect(rows.filter((row) => row !== floor).map(({ key }) => key)).toEqual([
          'account:15',
          'account:25',
        ]);
      });
      expect(await sql.query('SELECT key, token FROM lock_fence WHERE token < 0')).toEqual([claim]);
      for (const [id, stale, next] of [
        ['a', replicas[LAST_RELEASE], replicas.present],
        ['b', replicas.present, replicas[LAST_RELEASE]],
      ] as const) {
        await stale.do('hold', id, { writer: 'stale', ttlMs: 1_000 });
        stale.signal('SIGSTOP');
        await next.do('hold', id, { writer: 'owner', waitMs: 60_000 });
        await next.do('resume', id);
        stale.signal('SIGCONT');
        await expect(stale.do('resume', id)).rejects.toThrow(/FENCED_OUT|LEASE_LOST/);
      }
      expect(await sql.query('SELECT writer FROM account')).toEqual([
        { writer: 'owner' },
        { writer: 'owner' },
      ]);
    },
  );
});

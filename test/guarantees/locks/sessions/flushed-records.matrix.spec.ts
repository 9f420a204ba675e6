// Our own sessions on a PostgreSQL whose commits do not wait for the disk.

import { IdempotencyService } from 'nestjs-distributed-lock';
import { Client } from 'pg';

import { loggedApp } from '../../../nest/setups/logged-app.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startPostgres } from '../../../support/servers/index.js';

describeWithServers(['postgres'], 'synchronous_commit', () => {
  const opened = new Opened();

  /** Stores one record. Resolves with the values of the setting under which it was written. */
  async function valuesOfWrites(settings: Record<string, string>, query = ''): Promise<string[]> {
    const { url } = opened.server(await startPostgres());
    const admin = new Client(`${url}?options=-csynchronous_commit%3Dlocal`);
    await admin.connect();
    opened.atEnd(() => admin.end());
    for (const [name, value] of Object.entries(settings))
      await admin.query(`ALTER SYSTEM SET ${name} = '${value}'`);
    await admin.query('SELECT pg_reload_conf()');
    await eventually(async () => {
      const { rows } = await admin.query('SHOW synchronous_standby_names');
      expect(rows[0].synchronous_standby_names).toBe(settings['synchronous_standby_names'] ?? '');
    });
    await admin.query(`ALTER DATABASE postgres SET synchronous_commit = ${settings['synchronous_commit']}`);
    const { app } = await loggedApp(opened, { store: url + query });
    await admin.query(`
      CREATE TABLE seen (value text);
      CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN INSERT INTO seen VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;
      CREATE TRIGGER see AFTER INSERT OR UPDATE ON idempotency_record FOR EACH ROW EXECUTE FUNCTION see()`);
    await app.get(IdempotencyService).runOnce({ key: 'payout:7', operation: 'pay' }, {}, async () => 'paid');
    return (await admin.query('SELECT DISTINCT value FROM seen')).rows.map(({ value }) => value);
  }

  it('is raised from off, without a wait for a synchronous standby that is down', async () => {
    const settings = { synchronous_commit: 'off', synchronous_standby_names: 'standby' };
    expect(await valuesOfWrites(settings)).toEqual(['local']);
  });

  it('is never lowered', async () => {
    expect(await valuesOfWrites({ synchronous_commit: 'remote_apply' })).toEqual(['remote_apply']);
  });

  it("stays off if the store's URL asks for that", async () => {
    const query = '?options=-csynchronous_commit%3Doff';
    expect(await valuesOfWrites({ synchronous_commit: 'on' }, query)).toEqual(['off']);
  });
});

// A pipelined transaction is the SQL session of the record store, so it takes each statement that other sessions take.
import pg from 'pg';
import type { QueryRunner } from 'typeorm';

import { PipelinedTransaction, Pipelines } from '../../../../libs/distributed-lock/test/fence-internals.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';

describeOnDatabases(['postgres'], 'The session of a pipelined transaction', (start) => {
  const opened = new Opened();

  it('runs statements with and without parameters in the round trip of BEGIN', async () => {
    const client = new pg.Client(opened.server(await start()).place);
    await client.connect();
    opened.atEnd(() => client.end());
    let roundTrips = 0;
    client.connection.on('readyForQuery', () => (roundTrips += 1));
    const query = (sql: string, ...rest: unknown[]): unknown =>
      session.send(client as never, client.query.bind(client), sql, rest);
    const session = new PipelinedTransaction({ query } as QueryRunner, new Pipelines(() => true));

    await query('BEGIN');
    const results = await Promise.all([
      session.query("SELECT 'first' AS word"),
      session.query('SELECT $1::text AS word', ['second']),
    ]);

    expect(results).toEqual([[{ word: 'first' }], [{ word: 'second' }]]);
    expect(roundTrips).toBe(1);
  });
});

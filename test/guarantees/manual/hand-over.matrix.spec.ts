// Runs the SQL of "Hand work to another process" in docs/start/patterns.md, on two replicas.
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { currentLease } from 'nestjs-distributed-lock';
import type { PoolClient } from 'pg';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { Bank, type Replica } from '../../orm/bank.js';
import { driver } from '../../orm/libraries.js';
import { describeOnDatabases } from '../../support/databases.js';
import { elsewhere } from '../../support/owners.js';

const PAGE = readFileSync(join(REPOSITORY, 'docs/start/patterns.md'), 'utf8');

/** Sends the statement below this comment of the page. True if it has found the row. */
async function run({ db }: Replica, comment: string, ...values: string[]): Promise<boolean> {
  const [sql] = new RegExp(`-- ${comment}\\.[^;]+`).exec(PAGE)!;
  const { rowCount } = await db.transaction((tx) => (tx as PoolClient).query(sql, [1, ...values]));
  return rowCount === 1;
}

describeOnDatabases(['postgres'], 'a reservation for a worker', () => {
  const bank = new Bank('postgres', driver);
  let api: Replica, worker: Replica;

  beforeEach(async () => {
    await bank.admin.query(`DROP TABLE IF EXISTS doc;
      CREATE TABLE doc (id int, result text, ticket uuid, held_until timestamptz);
      INSERT INTO doc VALUES (1)`);
    const options = { keys: ['doc:<id>'] };
    [api, worker] = [await bank.replica(options), await bank.replica(options)];
  });

  const mayWrite = () => api.locks.withLock('doc:1', () => run(api, 'Require a free row'));
  const send = (enqueue?: (ticket: string) => unknown) =>
    api.locks.withLock('doc:1', async () => {
      if (!(await run(api, 'Require a free row'))) throw new Error('reserved');
      const ticket = randomUUID();
      await enqueue?.(ticket);
      await run(api, 'Reserve', ticket);
      return ticket;
    });
  const deliver = (ticket: string, work = async () => 'done', to = worker) =>
    elsewhere(() =>
      to.locks.withLock(
        'doc:1',
        { waitMs: 60_000 },
        async () => (await run(to, 'Check', ticket)) && run(to, 'Finish', await work()),
      ),
    );
  const fail = () => Promise.reject(new Error('failed'));
  const expireReservation = () => bank.admin.query("UPDATE doc SET held_until = now() - interval '1 s'");

  it('keeps other writers out until the job is done, also between two attempts', async () => {
    const ticket = await send();
    await expect(send()).rejects.toThrow('reserved');
    await expect(deliver(ticket, fail)).rejects.toThrow('failed');
    expect([await mayWrite(), await deliver(ticket), await mayWrite()]).toEqual([false, true, true]);
  });

  it('runs a job once that is delivered twice, before the sender has reserved', async () => {
    const deliveries: Promise<boolean>[] = [];
    await send((ticket) => deliveries.push(deliver(ticket), deliver(ticket)));
    expect(await Promise.all(deliveries)).toEqual([true, false]);
  });

  it('reserves nothing if the enqueue fails', async () => {
    await expect(send(fail)).rejects.toThrow('failed');
    expect(await mayWrite()).toBe(true);
  });

  it('runs a late job only if no other writer has entered', async () => {
    const late = await send();
    await expireReservation();
    expect(await deliver(late)).toBe(true);
    const superseded = await send();
    await expireReservation();
    expect([await mayWrite(), await deliver(superseded)]).toEqual([true, false]);
  });

  it('rejects the result of a worker that has lost its lock', async () => {
    const ticket = await send();
    const stale = deliver(ticket, async () => {
      await bank.expire(currentLease()!);
      await deliver(ticket, async () => 'new', api);
      return 'stale';
    });
    await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await bank.admin.query('SELECT result FROM doc')).toEqual([{ result: 'new' }]);
  });
});

/* Real processes take payments on two hot locks, under kills, pauses, stalls of the store and deploys. */
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join, relative } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { REPOSITORY } from '../../../compatibility/releases.js';
import { Opened } from '../../../support/opened.js';
import { LOANS } from '../../../support/readme.js';
import { describeWithServers, startPostgres, startRedis } from '../../../support/servers/index.js';
import { databaseAt } from '../../../support/store-places.js';
import { Load, SHORT_TIMES, type Fault } from './load.js';
import { LOAN_IDS } from './loans.js';

const FAULTS: Fault[] = ['kill', 'kill', 'pause', 'pause', 'stall', 'stall', 'deploy'];
const BARE = 'test/guarantees/locks/crashes/bare-process.ts';
const opened = new Opened();

async function runBare(faults: Fault[], times: Partial<typeof SHORT_TIMES>) {
  const redis = opened.server(await startRedis());
  const ledger = join(redis.folder, 'charges.txt');
  const load = new Load(opened, BARE, { store: redis.url, ledger, ...times }, redis);
  await load.run(faults);
  const paymentsWith = (event: string) =>
    [...readFileSync(ledger, 'utf8').matchAll(new RegExp(`^(\\S+) (?:${event})$`, 'gm'))].map(
      ([, id]) => id!,
    );
  return { load, paymentsWith };
}

/** Asks a process that has met none of the calls, once the leases of dead owners have expired. */
async function freshListing(load: Load) {
  const [{ replica }] = await Promise.all([load.boot(), sleep(SHORT_TIMES.leaseMs)]);
  return () => replica.do('unfinished');
}

const sorted = (values: Iterable<string | undefined>) => [...values].sort();
const idsOf = ({ payments }: Load) => sorted(payments.map(({ paymentId }) => paymentId));

describeWithServers(['redis'], 'a payment with a bare @Idempotent()', () => {
  it('is never charged twice, and is listed if a kill or a lost lock has met it in its work', async () => {
    const { load, paymentsWith } = await runBare(FAULTS, SHORT_TIMES);
    const unfinished = await freshListing(load);
    const listedBeforeRetries = await unfinished();
    await load.retryTheRest();
    const listed = await unfinished();
    const stopped = sorted(load.stopped.keys());

    expect(sorted(paymentsWith('charged'))).toEqual(idsOf(load));
    expect(paymentsWith('killed|LEASE_LOST')).toEqual(expect.arrayContaining(stopped));
    expect(stopped).toEqual(expect.arrayContaining(paymentsWith('killed')));
    expect(sorted(listed.map(({ key }) => key))).toEqual(sorted(load.stopped.values()));
    expect(sorted(listedBeforeRetries.map(({ id }) => id))).toEqual(sorted(listed.map(({ id }) => id)));
    expect(new Set(listed.map(({ reason }) => reason))).toEqual(new Set(['crashed']));
    expect(paymentsWith('waited').length).toBeGreaterThan(0);
  });

  it('needs nobody after deploys', async () => {
    const { load, paymentsWith } = await runBare(['deploy', 'deploy', 'deploy'], {});
    await load.retryTheRest();
    expect(sorted(paymentsWith('charged'))).toEqual(idsOf(load));
    expect(load.stopped).toEqual(new Map());
    expect(await (await load.boot()).replica.do('unfinished')).toEqual([]);
  });
});

describeWithServers(['redis', 'postgres'], "the README's book()", () => {
  it('books each payment once under the same faults, and needs nobody', async () => {
    const [redis, postgres] = [opened.server(await startRedis()), opened.server(await startPostgres())];
    const places = { store: redis.url, ledger: postgres.url, ...SHORT_TIMES };
    const load = new Load(opened, writeReadmeApplication(), places, redis);
    await load.run(FAULTS);
    await load.retryTheRest();

    expect(load.stopped).toEqual(new Map());
    expect(await (await load.boot()).replica.do('unfinished')).toEqual([]);
    const sql = await databaseAt(postgres.url).initialize();
    opened.atEnd(() => sql.destroy());
    const booked: { paymentId: string }[] = await sql.query('SELECT "paymentId" FROM instalment');
    expect(sorted(booked.map(({ paymentId }) => paymentId))).toEqual(idsOf(load));
    const paidOn = (id: string) =>
      load.payments.reduce((sum, { loanId, cents }) => sum + (loanId === id ? cents : 0), 0);
    expect(await sql.query('SELECT id, paid FROM loan ORDER BY id')).toEqual(
      LOAN_IDS.map((id) => ({ id, paid: paidOn(id) })),
    );
  });
});

/** Returns the entry file, relative to the repository. */
function writeReadmeApplication(): string {
  mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
  const folder = mkdtempSync(join(REPOSITORY, '.cache/readme-shop-'));
  opened.atEnd(async () => rmSync(folder, { recursive: true }));
  const main = `import { serveReadme } from '../../test/guarantees/locks/crashes/readme-shop.js';
    ${LOANS}
    serveReadme({ Loan, Instalment, LoansService });`;
  writeFileSync(join(folder, 'main.ts'), main);
  return relative(REPOSITORY, join(folder, 'main.ts'));
}

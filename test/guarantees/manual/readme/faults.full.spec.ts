// Each fault strikes four calls of the README's method, one at each point of its write. The TTL and the waits are the
// defaults, so the tests mostly wait, and run concurrently.
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { databases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { inRotation } from '../../../support/rotation.js';
import { describeWithServers, type RedisServer, startRedis } from '../../../support/servers/index.js';
import { Deployment, type Replica } from './deployment.js';
import { LOAN_IDS, type Payment } from './protocol.js';

const BEYOND_TTL_MS = 17_000;

interface Scene {
  deployment: Deployment;
  redis: RedisServer;
  /** The replica that holds the four calls. */
  owner: Replica;
  /** Resolves when the clients of those calls have a final response. */
  interrupted: Promise<unknown>;
  /** Sends another payment to each loan. It resolves only after the owner has lost or released its locks. */
  payOthers: () => Promise<unknown>;
}

const FAULTS = {
  async SIGKILL({ owner, payOthers }) {
    owner.signal('SIGKILL');
    await payOthers();
  },
  async 'SIGSTOP beyond the TTL'({ owner, payOthers }) {
    owner.signal('SIGSTOP');
    await payOthers();
    owner.tell({ resume: true });
    owner.signal('SIGCONT');
  },
  async 'SIGSTOP until the retry is done'({ owner, payOthers, interrupted }) {
    owner.signal('SIGSTOP');
    await Promise.all([payOthers(), interrupted]);
    owner.tell({ resume: true });
    owner.signal('SIGCONT');
  },
  async 'an event loop that is blocked beyond the TTL'({ deployment, owner, payOthers }) {
    const file = join(deployment.folder, 'blocked');
    writeFileSync(file, '');
    owner.isInService = false;
    owner.tell({ blockWhile: file, resume: true });
    await payOthers();
    rmSync(file);
    owner.isInService = true;
  },
  async 'a Redis stall in which the calls end'({ redis, owner, payOthers }) {
    redis.pause();
    owner.tell({ resume: true });
    await Promise.all([payOthers(), sleep(BEYOND_TTL_MS).then(() => redis.resume())]);
  },
  async 'a Redis stall that the calls outlast'({ redis, owner, payOthers }) {
    redis.pause();
    const others = payOthers();
    await sleep(BEYOND_TTL_MS);
    redis.resume();
    await others;
    owner.tell({ resume: true });
  },
  async 'an empty Redis restart'({ redis, owner, payOthers }) {
    await redis.kill();
    await redis.start();
    await payOthers();
    owner.tell({ resume: true });
  },
  async 'a deploy that lets the calls finish'({ deployment, owner, payOthers }) {
    await deployment.addReplica();
    owner.signal('SIGTERM');
    await Promise.all([payOthers(), sleep(1_000).then(() => owner.tell({ resume: true })), owner.exited]);
  },
  async 'a deploy that the calls outlast'({ deployment, owner, payOthers }) {
    await deployment.addReplica();
    owner.signal('SIGTERM');
    await payOthers();
    owner.tell({ resume: true });
    await owner.exited;
  },
} satisfies Record<string, (scene: Scene) => Promise<void>>;

type Fault = keyof typeof FAULTS;

async function payThrough(fault: Fault, omitted?: string[]) {
  const [redis, database] = await Promise.all([startRedis(), databases.postgres.start()]);
  const variables = { LOCK_STORE: redis.url, LOCK_NAMESPACE: 'shop', DATABASE_URL: database.place };
  const deployment = new Deployment(variables, omitted);
  const { ledger } = deployment;
  const send = (payments: Payment[], first?: Replica) =>
    Promise.all(payments.map((payment) => ledger.record(payment, deployment.post(payment, first))));
  const payEachLoan = (first?: Replica) =>
    send(
      LOAN_IDS.map((id) => ledger.newPayment(id)),
      first,
    );
  try {
    const [owner, other] = await deployment.start();
    await payEachLoan();
    const logBeforeFault = deployment.log;

    owner.tell({ hold: true });
    await until('the owner is armed', () => owner.reports.some(({ isArmed }) => isArmed));
    const interrupted = payEachLoan(owner);
    await until('a call is held at each point', () => owner.held.length === LOAN_IDS.length);
    await FAULTS[fault]({ deployment, redis, owner, interrupted, payOthers: () => payEachLoan(other) });
    await interrupted;
    await Promise.all([payEachLoan(), send(ledger.confirmed)]);

    // A stale call may still be running, and a graceful shutdown waits for it.
    owner.signal('SIGTERM');
    await owner.exited;
    return {
      logBeforeFault,
      confirmed: ledger.confirmed.length,
      failures: ledger.failures,
      discrepancies: await ledger.discrepancies(),
    };
  } finally {
    await deployment.stop();
    await Promise.all([redis.stop(), database.stop()]);
  }
}

describeWithServers(['redis', 'postgres'], "The README's method", () => {
  it.concurrent.each(inRotation(Object.keys(FAULTS) as Fault[], 3))(
    'books each payment once through %s',
    async (fault) => {
      expect(await payThrough(fault)).toEqual({
        logBeforeFault: '',
        confirmed: 4 * LOAN_IDS.length,
        failures: [],
        discrepancies: [],
      });
    },
  );

  // CI leaves it out, because the client retries for two minutes.
  if (!process.env['ROTATION'])
    it.concurrent('never confirms a booked payment without the look-up', async () => {
      const { failures } = await payThrough('SIGKILL', ['// the look-up']);
      expect(failures).toEqual([expect.stringContaining('"status":500')]);
    });

  it.concurrent('books twice without the look-up and the unique key', async () => {
    const { discrepancies } = await payThrough('SIGKILL', ['// the look-up', '@Unique(']);
    expect(discrepancies).toEqual([expect.stringMatching(/^after-commit: \w+ is booked 2 times$/)]);
  });

  it.concurrent('loses a payment without @FencedBy', async () => {
    const { discrepancies } = await payThrough('SIGSTOP beyond the TTL', ['@FencedBy(', '@LockTokenColumn(']);
    expect(discrepancies).toContainEqual(expect.stringMatching(/^before-save: the loan shows/));
  });
});

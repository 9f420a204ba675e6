// Runs the README's application through routine maintenance, while payments arrive over HTTP, BullMQ and RabbitMQ.
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { inRotation } from '../../../support/rotation.js';
import {
  describeWithServers,
  startPostgres,
  startRabbitMq,
  startRedis,
  startRedisCluster,
  startRedisSentinel,
  type TestServer,
} from '../../../support/servers/index.js';
import { Deployment, type Replica } from './deployment.js';
import { LOAN_IDS, type Payment, type Receipt } from './protocol.js';
import { bullMqSender, rabbitMqSender } from './senders.js';

/** The job takes its lock only after the grace period of 10 seconds. */
const SLOW_JOB_MS = 12_000;
/** The limit of docs/production/deploying.md: the grace period, that job, and the time to close the stores. */
const TERMINATION_GRACE_MS = 10_000 + SLOW_JOB_MS + 10_000;

const hostsOf = (servers: readonly { host: string; port: number }[]) =>
  servers.map(({ host, port }) => `${host}:${port}`).join();

/** Ends a replica as Kubernetes does. */
async function terminate(replica: Replica) {
  replica.signal('SIGTERM');
  const limit = setTimeout(() => replica.signal('SIGKILL'), TERMINATION_GRACE_MS);
  await replica.exited;
  clearTimeout(limit);
}

describeWithServers(['redis', 'postgres', 'rabbitmq'], "The README's application", () => {
  const opened = new Opened();
  let bullRedis: TestServer;
  let rabbit: TestServer;
  let deployments = 0;

  beforeAll(async () => void ([bullRedis, rabbit] = await Promise.all([startRedis(), startRabbitMq()])));
  afterAll(() => Promise.all([bullRedis.stop(), rabbit.stop()]));

  async function deploy(store: string) {
    const postgres = opened.server(await startPostgres());
    const deployment = opened.server(
      new Deployment({
        LOCK_STORE: store,
        LOCK_NAMESPACE: `shop-${(deployments += 1)}`,
        DATABASE_URL: postgres.url,
        BULLMQ_URL: bullRedis.url,
        RABBITMQ_URL: rabbit.url,
      }),
    );
    await deployment.start();
    const jobs = opened.server(await bullMqSender(deployment));
    const messages = opened.server(await rabbitMqSender(deployment));
    const senders = [(payment: Payment) => deployment.post(payment), jobs.send, messages.send];
    const { ledger, replicas } = deployment;

    /** Pays before, during and after `operation`. Then sends each confirmed payment again, through any transport. */
    async function payDuring(operation: () => Promise<unknown>) {
      let isOver = false;
      const payInTurn = async (send: (payment: Payment) => Promise<Receipt>, loanId: string) => {
        while (!isOver) {
          const payment = ledger.newPayment(loanId);
          await ledger.record(payment, send(payment));
          await sleep(200);
        }
      };
      const confirmMore = (target = ledger.confirmed.length + 30) =>
        until('more payments are confirmed', () => ledger.confirmed.length >= target);
      await Promise.all([
        ...senders.flatMap((send) => LOAN_IDS.map((loanId) => payInTurn(send, loanId))),
        confirmMore()
          .then(operation)
          .then(() => confirmMore())
          .finally(() => (isOver = true)),
      ]);
      expect(await ledger.discrepancies()).toEqual([]);
      const { failures } = ledger;

      const repeats = ledger.confirmed;
      const repeat = async (send: (typeof senders)[number]) => {
        for (let payment; (payment = repeats.pop());) await ledger.record(payment, send(payment));
      };
      await Promise.all(senders.map(repeat));
      await Promise.all(replicas.map(terminate));

      expect(await ledger.discrepancies()).toEqual([]);
      expect(replicas.map(({ ending }) => ending)).toEqual(replicas.map(() => 'SIGTERM'));
      expect(deployment.log).not.toMatch(/unhandled/i);
      // HTTP clients retry, so only a job or a message may fail.
      expect(ledger.failures.filter((failure) => !/^(?:job|message) /.test(failure))).toEqual([]);
      return failures;
    }
    return { deployment, postgres, jobs, payDuring };
  }

  /** The log must name each job that an error of ours has failed. In a failover, all errors are ours. */
  function unloggedJobs({ ledger, log }: Deployment, ourError = /./) {
    const jobs = ledger.failures
      .filter((failure) => ourError.test(failure))
      .flatMap((failure) => /^job \d+/.exec(failure) ?? []);
    return jobs.filter((job) => !log.includes(`[QUEUE_JOB_LOST] The ${job} `));
  }

  it('loses no payment in a rolling deploy beside a slow job', async () => {
    const { deployment, jobs, payDuring } = await deploy(opened.server(await startRedis()).url);
    const { ledger } = deployment;
    const old = [...deployment.replicas];
    const failures = await payDuring(async () => {
      const payment = ledger.newPayment(LOAN_IDS[0]!);
      const slow = ledger.record(payment, jobs.send({ ...payment, afterSigtermMs: SLOW_JOB_MS }));
      await until('the slow job runs', () => old.some(({ held }) => held.length > 0));
      for (const replica of old) await deployment.addReplica().then(() => terminate(replica));
      await slow;
    });
    expect(failures).toEqual([]);
  });

  const OPERATIONS = {
    async 'a planned failover of Sentinel'() {
      const redis = opened.server(await startRedisSentinel());
      const { deployment, payDuring } = await deploy(
        `redis+sentinel://${hostsOf(redis.sentinels)}/${redis.name}`,
      );
      // The old primary discards its writes when it becomes the second replica.
      await payDuring(() => redis.failOverAsPlanned().then(() => redis.waitForReplicas(2)));
      expect(unloggedJobs(deployment)).toEqual([]);
    },
    async 'a planned failover of each primary of a Cluster'() {
      const redis = opened.server(await startRedisCluster());
      const failovers = await Promise.all(redis.nodes.map((node) => redis.prepareFailover(node)));
      const { deployment, payDuring } = await deploy(`redis+cluster://${hostsOf(redis.addresses)}`);
      await payDuring(async () => {
        for (const failOver of failovers) await failOver();
      });
      expect(unloggedJobs(deployment)).toEqual([]);
    },
    async 'a restart of PostgreSQL'() {
      const { deployment, postgres, payDuring } = await deploy(opened.server(await startRedis()).url);
      await payDuring(async () => {
        process.kill(postgres.pid!, 'SIGINT'); // the fast shutdown of `pg_ctl restart`
        await until(
          'PostgreSQL has stopped',
          () => !existsSync(join(postgres.folder, 'data/postmaster.pid')),
        );
        await postgres.kill();
        await until(
          'jobs fail',
          () => deployment.ledger.failures.filter((one) => one.startsWith('job')).length > 8,
        );
        await postgres.start();
      });
      expect(deployment.log).toContain('[QUEUE_JOB_LOST]');
      expect(unloggedJobs(deployment, /The work did not start/)).toEqual([]);
    },
  };

  it.each(inRotation(Object.entries(OPERATIONS)))(
    'books each payment once, or reports its failure, in %s',
    (_, operation) => operation(),
  );
});

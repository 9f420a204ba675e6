import { until } from '../../../support/eventually.js';
import { inRotation } from '../../../support/rotation.js';
import { SEED, seededRandom } from '../../../support/seed.js';
import {
  describeWithServers,
  type RedisSentinel,
  startRedisSentinel,
} from '../../../support/servers/index.js';
import { redisCommand } from '../../../support/servers/redis-command.js';
import { RULES, violationsIn } from './replicas/checker.js';
import { deploy, type Deployment } from './replicas/deployment.js';
import type { Fault } from './replicas/provider-server.js';
import { Shop, STRIKES } from './replicas/shop.js';

jest.setTimeout(900_000);

/** Wrong methods of billing-process.ts. Each meets the provider's `faults`, and its client sends `requests` requests. */
const CONTROLS: { rule: string; invoice: string; card?: 'bad'; faults: Fault[]; requests: number }[] = [
  { rule: RULES.chargedTwice, invoice: 'neither.wrong.reruns', faults: ['reset'], requests: 2 },
  { rule: RULES.bookedTwice, invoice: 'keys.wrong.plain-write', faults: ['none', 'reset'], requests: 2 },
  { rule: RULES.lockedOut, invoice: 'keys.wrong.a.no-step', card: 'bad', faults: [], requests: 1 },
  { rule: RULES.forgotten, invoice: 'keys.wrong.b.no-step', faults: ['reset'], requests: 1 },
  { rule: RULES.listedInVain, invoice: 'keys.wrong.never-asks', faults: ['reset'], requests: 1 },
  {
    rule: RULES.misled,
    invoice: 'keys.wrong.trusts-rate-limit',
    faults: ['reset', 'rate-limit'],
    requests: 2,
  },
];

const countsOf = (names: string[]) =>
  [...new Set(names)]
    .sort()
    .map((name) => `${names.filter((one) => one === name).length} ${name}`)
    .join(', ');

for (const records of inRotation(['redis', 'postgres'] as const))
  describeWithServers(
    [...new Set([records, 'postgres'] as const)],
    `three replicas with records on ${records}`,
    () => {
      let deployment: Deployment;
      beforeAll(async () => {
        deployment = await deploy(records);
        await Promise.all(deployment.replicas.map(({ ready }) => ready));
      });
      afterAll(() => deployment.stop());

      it(`finish every payment and refund once, with seed ${SEED}`, async () => {
        const { provider, sql, replicas } = deployment;
        const shop = new Shop(deployment);
        const random = seededRandom(records);
        const strikes = [...Object.keys(STRIKES), 'kill']
          .map((name) => ({ name, place: random() }))
          .sort((one, other) => one.place - other.place);

        provider.isFaulty = true;
        await sql.query('INSERT INTO failing DEFAULT VALUES');
        for (const { name } of strikes) await shop.round(name, random);
        provider.isFaulty = false;
        await sql.query('DELETE FROM failing');

        await shop.payTheRest();
        const evidence = await shop.evidence();
        expect(violationsIn(evidence)).toEqual([]);

        await shop.resolveAll();
        await shop.payTheRest();
        await shop.resolveAll();
        expect(violationsIn(await shop.evidence())).toEqual([]);

        const [{ failed }] = await sql.query(
          'SELECT last_value::int AS failed FROM failed_writes WHERE is_called',
        );
        const told = shop.clients.flatMap(({ responses }) =>
          responses.map(({ outcome, why }) => `${outcome} ${why}`.trim()),
        );
        console.log(
          `${records}, seed ${SEED}: ${shop.clients.length} clients, ${provider.transfers.length} transfers, ` +
            `${evidence.listed.length} calls for the operator, ${failed} failed writes.\n` +
            `Provider: ${countsOf(provider.struck)}.\nResponses: ${countsOf(told)}.`,
        );
        expect(evidence.listed.length).toBeGreaterThan(0);
        expect(await Promise.all(replicas.map((replica) => replica.do('unfinished')))).toEqual([[], [], []]);
      });

      if (records === 'redis')
        it('break each rule with a wrong method', async () => {
          const shop = new Shop(deployment);
          for (const { invoice, card = 'good', faults, requests } of CONTROLS) {
            const client = shop.newClient(await shop.newInvoice(invoice), card);
            deployment.provider.script.push(...faults);
            for (let i = 0; i < requests; i += 1) await shop.send(client);
          }
          await shop.payTheRest();
          const violations = violationsIn(await shop.evidence());
          for (const { rule, invoice } of CONTROLS)
            expect(violations).toContainEqual(expect.objectContaining({ rule, invoice }));
          expect(CONTROLS.map(({ rule }) => rule)).toEqual(Object.values(RULES));
        });
    },
  );

describeWithServers(['redis', 'postgres'], 'three replicas in a Sentinel failover', () => {
  let sentinel: RedisSentinel;
  let deployment: Deployment;
  afterEach(() => deployment.stop().then(() => sentinel.stop()));

  /**
   * The first clients' calls are unfinished when a replica is promoted, and the second clients come after that. The old
   * master accepts writes for some more seconds, until the sentinels demote it. Those are lost.
   */
  async function failOver(records: 'redis' | 'postgres', retries: number) {
    sentinel = await startRedisSentinel();
    deployment = await deploy(records, sentinel);
    await Promise.all(deployment.replicas.map(({ ready }) => ready));
    const [shop, random, { provider }] = [new Shop(deployment), seededRandom('failover'), deployment];
    const old = await sentinel.master();

    provider.isResetting = true;
    await shop.shop(await shop.newClients(random), 0);
    await until('the failover has begun', async () => {
      return (
        (await redisCommand(sentinel.sentinels[0]!.port, 'SENTINEL', 'FAILOVER', sentinel.name)) === 'OK'
      );
    });
    await sentinel.failedOver(old);
    provider.isResetting = false;
    await shop.shop(await shop.newClients(random), retries);
    await until('the old master is demoted', async () =>
      String(await redisCommand(old.port, 'INFO', 'replication')).includes('role:slave'),
    );
    return shop;
  }

  it('book nothing twice in a recovery, with records on Redis', async () => {
    const evidence = await (await failOver('redis', 0)).evidence();
    expect(evidence.invoices.filter(({ booked }) => booked > 0).length).toBeGreaterThan(0);
    expect(violationsIn(evidence).filter(({ rule }) => rule === RULES.bookedTwice)).toEqual([]);
  });

  it('lose nothing, with records on PostgreSQL', async () => {
    const shop = await failOver('postgres', 3);
    await shop.payTheRest();
    expect(violationsIn(await shop.evidence())).toEqual([]);
    await shop.resolveAll();
    await shop.payTheRest();
    expect(await shop.evidence().then((evidence) => [violationsIn(evidence), evidence.listed])).toEqual([
      [],
      [],
    ]);
  });
});

// Injects faults into the demo's checkouts and payouts, at each of their SQL statements and provider calls, in real
// replicas on Redis and a database. A replica suspends many commands at once, each at a different point, so that one
// kill or pause tests all those points.
import { setTimeout as sleep } from 'node:timers/promises';

import { SCHEMA } from '../../../apps/demo-billing/src/database/schema.js';
import { MockProvider, type MockOptions } from '../../../apps/demo-billing/src/provider/mock-provider.js';
import { databases } from '../../support/databases.js';
import { eventually } from '../../support/eventually.js';
import { seededRandom } from '../../support/seed.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';
import { Case, SCENARIOS, type World } from './cases.js';
import { Replica } from './replica-process.js';
import type { Command } from './replica.js';

type Trouble = 'error' | 'kill' | 'pause' | 'emptied Redis';
type Point = { scenario: number; name: string } & Omit<NonNullable<Command['fault']>, 'how'>;

const TTL_MS = 3_000;
/** How many commands get a fault at once. Each of them may occupy a database connection. */
const BATCH = 36;
const SLOW_MS = 900_000;
/** Indexes into `SCENARIOS`. */
const [PAID_CHECKOUT, PAID_PAYOUT, FAILED_PAYOUT] = [1, 5, 6];
const WITH_HOOKS = [...SCENARIOS.keys()].filter((index) => 'hook' in SCENARIOS[index]!);
const PLAIN = [...SCENARIOS.keys()].filter((index) => !WITH_HOOKS.includes(index));

type Kind = 'postgres' | 'mariadb';
const unexpected = (error?: string) => (error?.includes('broken hook') ? undefined : error);

const cleanups: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

async function startWorld(env: Record<string, string>, options: MockOptions = {}, kind: Kind = 'postgres') {
  const [database, redis] = [await databases[kind].start(), await startRedis()];
  const startProvider = () => MockProvider.start({ webhookOf: () => 'missing', ...options });
  const [provider, secondBank] = [await startProvider(), await startProvider()];
  cleanups.push(() => Promise.all([database.stop(), redis.stop(), provider.close(), secondBank.close()]));
  const { manager: db } = await database.connect({ ...SCHEMA, migrationsRun: true });
  const replica = () => {
    const started = new Replica({
      ...{
        DATABASE_URL: database.place,
        LOCK_STORE: redis.url,
        LOCK_TTL_MS: String(TTL_MS),
        SECOND_BANK_URL: secondBank.url,
        ...env,
      },
      ...{ GATEWAY_URL: provider.url, GATEWAY_TIMEOUT_MS: '60000', PUBLIC_URL: provider.url },
    });
    cleanups.push(() => started.kill());
    return started;
  };
  const world: World = { db, providers: [provider, secondBank], survivor: replica() };
  await world.survivor.ready;
  let made = 0;
  const prepare = async (scenario: number, name: string) => {
    const each = new Case(
      world,
      SCENARIOS[scenario]!,
      `${++made}_${Object.values(SCENARIOS[scenario]!).join('_')}_${name}`.replace(/\W+/g, '_'),
    );
    return { each, command: await each.prepare() };
  };
  return { world, redis, replica, prepare };
}

async function start(isGuarded: boolean, scenarios = PLAIN, kind?: Kind) {
  const { world, redis, replica, prepare } = await startWorld({ GUARD: String(isGuarded) }, {}, kind);
  let victim = replica();

  /** Runs a scenario without faults, and returns its statements and provider calls. */
  const callsOf = (scenario: number) =>
    eventually(async () => {
      const { calls, error } = await victim.send((await prepare(scenario, 'count')).command).outcome;
      expect(unexpected(error)).toBeUndefined();
      return calls;
    }, SLOW_MS / 4);

  /**
   * Runs each scenario once beforehand. The first use of a table sends extra statements that check the database, and
   * concurrent commands would share those statements.
   */
  async function warmUp(): Promise<void> {
    await victim.ready;
    await Promise.all(scenarios.map(callsOf));
  }

  async function pointsFor(trouble: Trouble): Promise<Point[]> {
    const points: Point[] = [];
    for (const scenario of scenarios) {
      const calls = await callsOf(scenario);
      expect(calls).toEqual(
        expect.arrayContaining([expect.stringMatching(/^provider/), expect.stringMatching(/COMMIT/)]),
      );
      for (const [at, name] of calls.entries()) {
        points.push({ scenario, name, at, when: 'before' });
        // Also inject a fault after this SQL statement or provider call, if the fault is an error, or if this is a
        // provider call or a COMMIT. Otherwise, suspending the command after this statement equals suspending it before
        // the next.
        if (trouble === 'error' || /^provider|COMMIT/.test(name))
          points.push({ scenario, name, at, when: 'after' });
      }
    }
    return points;
  }

  /** Injects the fault at each of these points. Returns the cases, and the points that their commands did not reach. */
  async function strike(trouble: Trouble, points: Point[]) {
    const prepared = await Promise.all(
      points.map(({ scenario, when, at, name }) => prepare(scenario, `${trouble} ${when} ${at} ${name}`)),
    );
    const how = trouble === 'error' ? 'error' : 'hold';
    const sent = prepared.map(({ command }, i) => victim.send({ ...command, fault: { ...points[i]!, how } }));
    const reached: boolean[] = [];
    const arrivals = sent.map(async ({ struck, outcome }, i) => {
      reached[i] = await Promise.race([
        struck.then(() => true),
        outcome.then(({ error }) => !unexpected(error)),
      ]);
    });
    // Wait until no more commands reach their fault points. A command can be stuck on a statement that it shares with a
    // suspended command. Its point is then retried in a later batch.
    for (let before = -1; before < Object.keys(reached).length;) {
      before = Object.keys(reached).length;
      await Promise.race([Promise.all(arrivals), sleep(2 * TTL_MS, undefined, { ref: false })]);
    }
    const missed = points.filter((_, i) => !reached[i]);
    if (trouble === 'kill') await victim.kill().then(() => (victim = replica()));
    if (trouble === 'pause') victim.pause();
    if (trouble === 'emptied Redis') await redisCommand(redis.port, 'FLUSHALL');

    const interference = Promise.all(prepared.map(({ each }) => each.interfere(seededRandom(each.id))));
    await Promise.race([interference, sleep(3 * TTL_MS, undefined, { ref: false })]); // it may wait for a held transaction
    if (trouble !== 'kill') {
      let isOver = false;
      void Promise.all(sent.map(({ outcome }) => outcome)).then(() => (isOver = true));
      for (; !isOver; await sleep(50)) victim.wake();
    }
    await interference;
    if (trouble === 'kill') await warmUp();
    return { cases: prepared.map(({ each }) => each), missed };
  }

  await warmUp();

  /** Suspends many payout bookings, each at a different statement, and then pauses their replica permanently. */
  async function freeze(): Promise<Case[]> {
    const points = (await pointsFor('pause')).filter(
      ({ scenario }) => scenario === PAID_PAYOUT || scenario === FAILED_PAYOUT,
    );
    const prepared = await Promise.all(
      points.map(({ scenario, when, at }) => prepare(scenario, `frozen ${when} ${at}`)),
    );
    for (const [i, { command }] of prepared.entries()) {
      const { struck, outcome } = victim.send({ ...command, fault: { ...points[i]!, how: 'hold' } });
      await Promise.race([struck, outcome, sleep(TTL_MS, undefined, { ref: false })]);
    }
    victim.pause();
    return prepared.map(({ each }) => each);
  }

  /** Injects the fault at each chosen point, lets the poller finish, and returns the inconsistencies. */
  async function run(trouble: Trouble, isChosen = (_: Point) => true) {
    const order = seededRandom(trouble);
    const queue = (await pointsFor(trouble))
      .filter(isChosen)
      .map((point) => ({ point, rank: order() }))
      .sort((a, b) => a.rank - b.rank)
      .map(({ point }) => point);
    const total = queue.length;
    const cases: Case[] = [];
    while (queue.length > 0 && cases.length < 3 * total) {
      const result = await strike(trouble, queue.splice(0, BATCH));
      cases.push(...result.cases);
      queue.push(...result.missed);
    }
    let open = cases;
    await eventually(async () => {
      const isOpen = await Promise.all(
        open.map((each) => each.windUp(seededRandom(`end ${each.id}`), Date.now())),
      );
      open = open.filter((_, i) => isOpen[i]);
      await world.survivor.run('poller.poll');
      await sleep(open.length * 10);
      expect(open.map(({ id }) => id)).toEqual([]); // each reservation ends
    }, SLOW_MS / 4);
    const verdicts = await Promise.all(cases.map((each) => each.judge()));
    const conflicts = verdicts.reduce((sum, verdict) => sum + verdict.conflicts, 0);
    const wrong = verdicts.flatMap((verdict) => verdict.wrong);
    process.stdout.write(
      `${trouble}: ${total} points, ${cases.length} cases, ${conflicts} listed conflicts, ${wrong.length} wrong\n`,
    );
    return { wrong, conflicts, unreached: queue };
  }

  return { world, prepare, run, freeze, killVictim: () => victim.kill() };
}

describeWithServers(['postgres', 'redis'], 'checkouts and payouts with a fault at each call', () => {
  it(
    'move money at most once, book or list each movement, and end each reservation',
    async () => {
      const { run } = await start(true);
      for (const trouble of ['error', 'pause', 'emptied Redis', 'kill'] as const) {
        expect({ trouble, ...(await run(trouble)) }).toMatchObject({ trouble, wrong: [], unreached: [] });
      }
    },
    SLOW_MS,
  );

  it(
    'are booked beside those that a frozen replica holds, and those once it is gone',
    async () => {
      const { world, prepare, freeze, killVictim } = await start(true);
      const pollUntilBooked = (cases: Case[]) =>
        eventually(async () => {
          void world.survivor.run('poller.poll');
          await sleep(1_000);
          expect(await Promise.all(cases.map((each) => each.isBooked()))).not.toContain(false);
        });
      const frozen = await freeze();
      const others: Case[] = [];
      for (const scenario of [PAID_CHECKOUT, PAID_PAYOUT, FAILED_PAYOUT])
        others.push((await prepare(scenario, 'other')).each);
      await pollUntilBooked(others);
      expect(await Promise.all(frozen.map((each) => each.isBooked()))).toContain(false);
      await killVictim();
      await pollUntilBooked(frozen);
      const verdicts = await Promise.all([...frozen, ...others].map((each) => each.judge()));
      expect(verdicts.flatMap(({ wrong }) => wrong)).toEqual([]);
    },
    SLOW_MS,
  );

  it(
    "stay below Stripe's rate limit on two replicas after an outage, so that no customer gets a 429",
    async () => {
      const times: number[] = [];
      const rejected: unknown[] = [];
      let phase: 'outage' | 'limited' = 'outage';
      const isOverLimit: MockOptions['isOverLimit'] = ({ method }) => {
        if (phase === 'outage') return method === 'GET';
        const now = performance.now();
        times.push(now);
        return times.filter((time) => time > now - 1_000).length > 25 && rejected.push(method) > 0;
      };
      const { world, replica, prepare } = await startWorld({ GUARD: 'true', CRON: 'true' }, { isOverLimit });
      await replica().ready;
      const backlog: Case[] = [];
      for (let i = 0; i < 60; i++) backlog.push((await prepare(PAID_CHECKOUT, 'backlog')).each);
      await world.db.query(`UPDATE demo_billing_checkout SET "checkAtMs" = 0`);
      phase = 'limited';
      await eventually(async () => {
        await prepare(PAID_CHECKOUT, 'customer');
        await sleep(500);
        expect(await Promise.all(backlog.map((each) => each.isBooked()))).not.toContain(false);
      }, SLOW_MS / 4);
      expect(rejected).toEqual([]);
    },
    SLOW_MS,
  );

  it(
    'go wrong in silence without the guard and the row lock',
    async () => {
      const { run } = await start(false);
      const { wrong } = await run('pause', ({ scenario }) => 'result' in SCENARIOS[scenario]!);
      expect(wrong).toContainEqual(expect.stringContaining('cents after'));
    },
    SLOW_MS,
  );
});

for (const kind of ['postgres', 'mariadb'] as const)
  describeWithServers(
    [kind, 'redis'],
    `hooks that write their own row, take a second lock or always fail, on ${kind}`,
    () => {
      it(
        'lose no write and hide no money, with a fault at each call',
        async () => {
          const { run } = await start(true, WITH_HOOKS, kind);
          for (const trouble of ['error', 'pause', 'emptied Redis', 'kill'] as const) {
            expect({ trouble, ...(await run(trouble)) }).toMatchObject({ trouble, wrong: [], unreached: [] });
          }
        },
        SLOW_MS,
      );
    },
  );

/* Origins, stopped calls and interrupted ticks, while the last release runs beside this version. */
import { createLockTablesSql } from 'nestjs-distributed-lock/typeorm';

import { until } from '../support/eventually.js';
import { describeWithServers } from '../support/servers/index.js';
import type { Commands } from './crash-process.js';
import { deploy, type Deployment } from './deployment.js';
import { DIRECTIONS, LAST_RELEASE, Replica, type Neighbour } from './releases.js';

const APPLICATION = 'test/compatibility/crash-process.ts';
const STOPPED = 'IDEMPOTENCY_OUTCOME_UNKNOWN';
const HOUR_MS = 3_600_000;
const hourMs = Math.floor(Date.now() / HOUR_MS) * HOUR_MS;

/** Requests whose result has an origin. */
const REQUESTS = [
  { name: 'an argument key', route: 'service', method: 'byArguments' },
  { name: 'a business key', route: 'service', method: 'byBusinessKey' },
  { name: 'a route with a header key', route: 'header' },
  { name: 'a route with a business key', route: 'written' },
  { name: 'a 404 response', route: 'missing' },
];

for (const [store, isEncrypted] of [
  ['redis', false],
  ['postgres', true],
] as const)
  describeWithServers([store, 'postgres'], `on ${store}${isEncrypted ? ', with encryption' : ''}`, () => {
    const replicas = {} as Record<Neighbour, Replica<Commands>>;
    const processes: Replica<Commands>[] = [];
    let deployment: Deployment;
    let old: Replica<Commands>;
    let present: Replica<Commands>;

    async function boot(version: Neighbour, hangs = false) {
      const replica = new Replica<Commands>(version, APPLICATION);
      processes.push(replica);
      await replica.do('open', { place: deployment.places.records, isEncrypted, hourMs, hangs });
      return replica;
    }

    const runsOf = async (name: string) =>
      (await old.do('runsOf', name)) + (await present.do('runsOf', name));
    const isListed = async (replica: Replica<Commands>, id: string) =>
      (await replica.do('unfinished')).includes(`payment:${id}`);
    const untilWaiting = (replica: Replica<Commands>) =>
      until('the call waits for its lock', async () => (await replica.do('waiting')) > 0);
    const untilFreed = (id: string) =>
      until('the record is free', async () => (await old.do('stateOf', id)) !== 'running');

    beforeAll(async () => {
      deployment = await deploy(store);
      await deployment.migrate(createLockTablesSql('postgres'));
      old = replicas[LAST_RELEASE] = await boot(LAST_RELEASE);
      present = replicas.present = await boot('present');
    });
    afterAll(async () => {
      await Promise.all(processes.map((replica) => replica.kill()));
      await deployment.stop();
    });

    describe.each(DIRECTIONS)('first %s, then %s', (from, to) => {
      it.each(REQUESTS)('replays $name', async ({ name, route, method }) => {
        const body = { id: `${name} ${from}`.replaceAll(' ', '-'), method };
        const response = await replicas[from].do('post', route, body);
        expect(response.status).toBe(route === 'missing' ? 404 : 201);
        expect(await replicas[to].do('post', route, body)).toEqual(response);
        expect(await runsOf(body.id)).toBe(1);
      });

      it('knows that a result was omitted', async () => {
        const body = { id: `large-${from}`, method: 'tooLarge' };
        await replicas[from].do('post', 'service', body);
        expect((await replicas[to].do('post', 'service', body)).body.code).toBe('IDEMPOTENCY_RESULT_OMITTED');
        expect(await runsOf(body.id)).toBe(1);
      });

      it('runs a call once whose duplicate arrives while it waits for its lock', async () => {
        const id = `busy-${from}`;
        await old.do('hold', id);
        await replicas[from].do('startPaying', id);
        await untilWaiting(replicas[from]);
        await untilFreed(id);
        await replicas[to].do('startPaying', id);
        await untilWaiting(replicas[to]);
        await old.do('release', id);
        expect(await replicas[to].do('resultOf', id)).toEqual(await replicas[from].do('resultOf', id));
        expect(await runsOf(id)).toBe(1);
      });
    });

    describe.each(DIRECTIONS)('an origin that %s has stored', (from, to) => {
      it.each(REQUESTS)(`keeps $name from another tenant on ${to}`, async ({ name, route, method }) => {
        const body = { id: `origin ${name} ${from}`.replaceAll(' ', '-'), method };
        for (const version of [from, to]) await replicas[version].do('post', route, body);
        expect((await replicas[to].do('post', route, body, { org: 'south' })).body.code).toBe(
          'IDEMPOTENCY_KEY_REUSED',
        );
      });
    });

    describe.each(DIRECTIONS)('after a replica of %s was killed, %s', (version, other) => {
      const [forgotten, resolved, waiting, tick, repeatable] = ['a', 'b', 'c', 'd', 'e'].map(
        (name) => `${name}-${version}`,
      ) as [string, string, string, string, string];

      beforeAll(async () => {
        const victim = await boot(version, true);
        for (const id of [forgotten, resolved]) await victim.do('startPaying', id);
        await victim.do('tick', tick);
        await victim.do('tick', repeatable, { onCrash: 'rerun' });
        for (const name of [forgotten, resolved, tick, repeatable])
          await until(`${name} has begun`, async () => (await victim.do('runsOf', name)) === 1);
        await old.do('hold', waiting);
        await victim.do('startPaying', waiting);
        await untilWaiting(victim);
        await untilFreed(waiting);
        await victim.kill();
      });

      it('stops a call for both releases, until it forgets the call', async () => {
        for (const replica of [replicas[other], replicas[version]]) {
          await expect(replica.do('pay', forgotten)).rejects.toThrow(STOPPED);
          await until('it is listed', () => isListed(replica, forgotten));
        }
        expect(await runsOf(forgotten)).toBe(0);

        expect(await replicas[other].do('forget', forgotten)).toBe('forgotten');
        expect(await old.do('pay', forgotten)).toEqual(await present.do('pay', forgotten));
        expect(await runsOf(forgotten)).toBe(1);
        for (const replica of [old, present]) expect(await isListed(replica, forgotten)).toBe(false);
      });

      it('resolves a call that its neighbour has stopped', async () => {
        await expect(replicas[version].do('pay', resolved)).rejects.toThrow(STOPPED);

        expect(await replicas[other].do('resolve', resolved, { receipt: 'by hand' })).toBe('resolved');
        for (const replica of [old, present]) {
          expect(await replica.do('pay', resolved)).toEqual({ receipt: 'by hand' });
          expect(await isListed(replica, resolved)).toBe(false);
        }
      });

      it('runs a call that only waited for its lock', async () => {
        await old.do('release', waiting);
        expect(await replicas[other].do('pay', waiting)).toEqual(await replicas[version].do('pay', waiting));
        expect(await runsOf(waiting)).toBe(1);
      });

      it("takes over only the tick with onCrash: 'rerun'", async () => {
        await replicas[other].do('tick', repeatable, { onCrash: 'rerun' });
        for (const replica of [replicas[other], replicas[version]]) await replica.do('tick', tick);
        expect([await runsOf(repeatable), await runsOf(tick)]).toEqual([1, 0]);
      });
    });
  });

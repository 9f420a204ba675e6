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

/** Requests whose result has an origin in this version. */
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
        if (from === 'present') await untilFreed(id);
        await replicas[to].do('startPaying', id);
        if (from === 'present') await untilWaiting(old);
        await old.do('release', id);
        expect(await replicas[to].do('resultOf', id)).toEqual(await replicas[from].do('resultOf', id));
        expect(await runsOf(id)).toBe(1);
      });
    });

    it.each(REQUESTS)(
      'has stored an origin for $name, which a replay by the last release keeps',
      async ({ name, route, method }) => {
        const body = { id: `origin ${name}`.replaceAll(' ', '-'), method };
        for (const replica of [present, old]) await replica.do('post', route, body);
        expect((await present.do('post', route, body, { org: 'south' })).body.code).toBe(
          'IDEMPOTENCY_KEY_REUSED',
        );
      },
    );

    describe.each([LAST_RELEASE, 'present'] as const)('after a replica of %s was killed', (version) => {
      const [forgotten, resolved, rerun, waiting, tick, repeatable] = ['a', 'b', 'c', 'd', 'e', 'f'].map(
        (name) => `${name}-${version}`,
      ) as [string, string, string, string, string, string];

      beforeAll(async () => {
        const victim = await boot(version, true);
        for (const id of [forgotten, resolved, rerun]) await victim.do('startPaying', id);
        await victim.do('tick', tick);
        await victim.do('tick', repeatable, version === 'present' ? { onCrash: 'rerun' } : {});
        for (const name of [forgotten, resolved, rerun, tick, repeatable])
          await until(`${name} has begun`, async () => (await victim.do('runsOf', name)) === 1);
        if (version === 'present') {
          await old.do('hold', waiting);
          await victim.do('startPaying', waiting);
          await untilWaiting(victim);
          await untilFreed(waiting);
        }
        await victim.kill();
      });

      it('stops a call for both releases, until the last release forgets it', async () => {
        for (const replica of [present, old])
          await expect(replica.do('pay', forgotten)).rejects.toThrow(STOPPED);
        expect(await present.do('unfinished')).toContain(`payment:${forgotten}`);
        expect(await runsOf(forgotten)).toBe(0);

        expect(await old.do('forget', forgotten)).toBe('forgotten');
        expect(await old.do('pay', forgotten)).toEqual(await present.do('pay', forgotten));
        expect(await runsOf(forgotten)).toBe(1);
        expect(await present.do('unfinished')).not.toContain(`payment:${forgotten}`);
      });

      it('hides the note of a stopped call from the last release, which can resolve the call', async () => {
        await expect(present.do('pay', resolved)).rejects.toThrow(STOPPED);
        expect(await present.do('unfinished')).toContain(`payment:${resolved}`);
        expect(await old.do('unfinished')).toEqual([]);
        const labels = await old.do('scan');
        expect(labels).toContainEqual(expect.stringContaining('payment:<id>'));
        expect(labels).not.toContainEqual(expect.stringContaining('stopped call'));

        expect(await old.do('resolve', resolved, { receipt: 'by hand' })).toBe('resolved');
        expect(await present.do('pay', resolved)).toEqual({ receipt: 'by hand' });
        expect(await present.do('unfinished')).not.toContain(`payment:${resolved}`);
      });

      it('replays a call that the last release has found first, and has run again', async () => {
        expect(await old.do('pay', rerun)).toEqual(await present.do('pay', rerun));
        expect(await runsOf(rerun)).toBe(1);
        expect(await present.do('unfinished')).toEqual([]);
      });

      if (version === 'present') {
        it('lets the last release run a call that only waited for its lock', async () => {
          await old.do('release', waiting);
          expect(await old.do('pay', waiting)).toEqual(await present.do('pay', waiting));
          expect(await runsOf(waiting)).toBe(1);
        });

        it("lets the last release take over only the tick with onCrash: 'rerun'", async () => {
          for (const name of [repeatable, tick]) await old.do('tick', name);
          await present.do('tick', tick);
          expect([await runsOf(repeatable), await runsOf(tick)]).toEqual([1, 0]);
        });
      } else
        it('takes over the tick', async () => {
          await present.do('tick', tick);
          expect(await runsOf(tick)).toBe(1);
        });
    });
  });

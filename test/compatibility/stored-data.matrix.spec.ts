import { CALLS, deploy, describeOnEachStore, KEYED_CALLS, type Deployment } from './deployment.js';
import { fixtureOf, printed, restore, stopsCalls, TICK_YEAR, type Fixture } from './fixtures.js';
import { RECORDED_RELEASES, Replica } from './releases.js';

let present: Replica;
beforeAll(() => void (present = new Replica('present')));
afterAll(() => present.kill());

for (const release of RECORDED_RELEASES)
  describeOnEachStore(`the data of ${release}`, (store) => {
    let fixture: Fixture;
    let deployment: Deployment;

    beforeAll(async () => {
      fixture = await fixtureOf(release, store);
      deployment = await deploy(store);
      await restore(fixture, deployment);
      await present.do('open', deployment.places);
    });
    afterAll(() => present.do('close').finally(() => deployment.stop()));

    if (release !== '0.1')
      it('keeps a tick done', async () => {
        expect([await present.do('tick', TICK_YEAR), await present.do('tick', TICK_YEAR + 1)]).toEqual([
          0, 1,
        ]);
      });

    it.each(Object.entries(CALLS))('replays a call with %s', async (name, call) => {
      expect(printed(await call(present, '1', 500))).toBe(fixture.responses[name]);
    });

    it.each(Object.entries(KEYED_CALLS))('rejects another payload for %s', async (_, call) => {
      await expect(call(present, '1', 501)).rejects.toThrow('IDEMPOTENCY_KEY_REUSED');
    });

    it('retries a failed call with the same key for the provider', async () => {
      expect(await present.do('runOnce', 'failed')).toMatchObject({
        idempotencyKey: fixture.providerKey,
        attempt: 2,
      });
    });

    it('keeps a running call and a held lock exclusive', async () => {
      await expect(present.do('runOnce', 'running')).rejects.toThrow('IDEMPOTENCY_IN_PROGRESS');
      await expect(present.do('hold', 'held')).rejects.toThrow('LOCK_TIMEOUT');
    });

    if (stopsCalls(release))
      it('keeps a call stopped and listed, until it is resolved', async () => {
        expect(await present.do('stopped')).toEqual(['stopped']);
        await expect(present.do('runOnce', 'stopped')).rejects.toThrow('IDEMPOTENCY_OUTCOME_UNKNOWN');
        await present.do('resolve', 'stopped', { receipt: 'by hand' });
        expect(await present.do('runOnce', 'stopped')).toEqual({ receipt: 'by hand' });
        expect(await present.do('stopped')).toEqual([]);
      });

    it('raises the same fence row, and writes through the old trigger', async () => {
      const token = await present.do('hold', 'released', { writer: 'present' });
      await present.do('resume', 'released');
      expect(token).toBeGreaterThan(fixture.token);
      const fences = (await deployment.sql.query('SELECT token FROM lock_fence')).map(
        (row: { token: string }) => Number(row.token),
      );
      expect(fences).toContain(token);
      expect(fences).not.toContain(fixture.token);
      expect(await deployment.sql.query('SELECT writer FROM account')).toEqual([{ writer: 'present' }]);
    });

    if (release !== '0.1' && store === 'redis')
      it('counts a held permit', async () => {
        await present.do('hold', 'permit', { permits: 2 });
        await expect(present.do('hold', 'permit', { permits: 2 })).rejects.toThrow('LOCK_TIMEOUT');
      });
  });

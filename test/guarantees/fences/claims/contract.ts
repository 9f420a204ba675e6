// What the claim of a table does with each data layer.
import { reportOn } from '../../../../libs/distributed-lock/src/operations/cli/audit.js';
import { deferred } from '../../../support/deferred.js';
import { runCommand } from '../../../support/processes/command-line.js';
import type { Bank, Programs } from './programs.js';

export const [API, WORKER] = [{ namespace: 'api' }, { namespace: 'worker' }];
export const REJECTED = {
  code: 'LOCK_CONFIG_INVALID',
  message: expect.stringContaining('A running program has claimed') as string,
};
const LONG = '請求'.repeat(20);

export function testClaims(programs: Programs, bank: () => Bank): void {
  it('fails the boot of another namespace, and loses no deposit after the printed fix', async () => {
    const api = await programs.boot(API);
    const error = (await programs.boot(WORKER).catch((cause: unknown) => cause)) as Error;
    expect(error).toMatchObject(REJECTED);
    expect(error.message).toMatch(/with the namespace "api".*This one has the namespace "worker"/);

    const [, namespace] = /write forRoot\(\{ namespace: "(.*?)" \}\)/.exec(error.message)!;
    const worker = await programs.boot({ namespace });
    await Promise.all([api, worker, api, worker, api, worker].map(({ deposit }) => deposit()));
    expect([await bank().balance(), worker.waitedMs]).toEqual([6, 0]);
  });

  it.each([
    ['shop', undefined, /This one has no namespace/],
    [undefined, "o'$shop", /with no namespace.*remove the namespace/],
    // Their names are stored shortened, so the error has no namespace to copy.
    [`${LONG}a`, `${LONG}b`, /account.*same rows, use its namespace, key and store/],
    ['preview-'.repeat(8), 'shop', /same rows, use its namespace, key and store/],
  ])('tells the namespace %s from %s', async (first, second, message) => {
    await programs.boot(first ? { namespace: first } : {});
    await expect(programs.boot(second ? { namespace: second } : {})).rejects.toThrow(message);
  });

  it('admits at most one of two namespaces that boot together', async () => {
    const boots = await Promise.allSettled([API, WORKER].map((setup) => programs.boot(setup)));
    expect(boots.filter(({ status }) => status === 'rejected')).not.toEqual([]);
  });

  it.each(['no claim', 'an expired claim'])('loses a race that both began with %s', async (state) => {
    if (state !== 'no claim') await (await programs.boot(API)).stop();
    await bank().age(3_600_000);
    programs.statements = [];
    programs.beforeWrite = () => programs.boot(API);
    await expect(programs.boot(WORKER).then(({ deposit }) => deposit())).rejects.toMatchObject(REJECTED);
    expect(await bank().claimants()).toEqual(['api|account:<>']);
  });

  it('keeps production running, and its replicas booting, beside a canary that restarts', async () => {
    const production = await programs.boot(API);
    for (let restart = 0; restart < 3; restart++) {
      await expect(programs.boot(WORKER)).rejects.toMatchObject(REJECTED);
      await production.deposit();
    }
    expect((await programs.boot(API)).waitedMs).toBe(0);
    expect([await bank().balance(), await bank().claimants()]).toEqual([3, ['api|account:<>']]);
  });

  it('lets production renew first if its claim has expired in an outage', async () => {
    const production = await programs.boot(API);
    await bank().age(60_000);
    await expect(programs.boot(WORKER)).rejects.toMatchObject(REJECTED);
    await production.deposit();
  });

  it.each([
    ['has just stopped', 0, 12_000],
    ['has stopped an hour ago', 3_600_000, 0],
    ['has stopped before the clock of the database went back', -3_600_000, 12_000],
  ])('takes over from a program that %s', async (_, ageMs, mostMs) => {
    await (await programs.boot(API)).deposit();
    await programs.stopAll();
    await bank().age(ageMs);
    const replicas = await Promise.all([programs.boot(WORKER), programs.boot(WORKER)]);
    await Promise.all(replicas.map(({ deposit }) => deposit()));
    expect(Math.min(...replicas.map(({ waitedMs }) => waitedMs))).toBeLessThanOrEqual(mostMs);
    expect([await bank().balance(), await bank().claimants()]).toEqual([3, ['worker|account:<>']]);
  });

  it('lets production boot beside a program that never locks', async () => {
    await (await programs.boot(API)).stop();
    await bank().age(3_600_000);
    const stranger = await programs.boot(WORKER);
    await programs.pass(8_000);
    expect(await bank().claimants()).toEqual(['api|account:<>']);

    await (await programs.boot(API)).deposit();
    await expect(stranger.deposit()).rejects.toMatchObject(REJECTED);
    expect(await bank().balance()).toBe(1);
  });

  it('gives no lock to a program that was idle, until the one that took over has stopped', async () => {
    const idle = await programs.boot(API);
    await programs.pass(660_000, 60_000);
    const worker = await programs.boot(WORKER);
    await worker.deposit();
    await expect(idle.deposit()).rejects.toMatchObject(REJECTED);
    await worker.stop();
    await programs.pass(12_000);
    await idle.deposit();
    expect(await bank().balance()).toBe(2);
  });

  it('checks its claim again after the machine was suspended', async () => {
    const sleeper = await programs.boot(API);
    await bank().age(3_600_000);
    programs.clock.stepWall(3_600_000);
    await (await programs.boot(WORKER)).deposit();
    await expect(sleeper.deposit()).rejects.toMatchObject(REJECTED);
  });

  it('keeps its claim while it holds a lock for longer than it may be idle', async () => {
    const api = await programs.boot({ ...API, defaults: { ttlMs: 3_600_000 } });
    const [begun, end] = [deferred(), deferred()];
    const holding = api.hold(() => (begun.resolve(), end.promise));
    await begun.promise;
    await programs.pass(660_000, 60_000);
    await expect(programs.boot(WORKER)).rejects.toMatchObject(REJECTED);
    end.resolve();
    await holding;
  });

  it('renews once for all replicas, and sends nothing after ten idle minutes', async () => {
    await programs.boot(API);
    await programs.pass(100);
    await programs.boot(API);
    programs.statements = [];
    await programs.pass(3_900, 3_900);
    await programs.pass(100);
    expect(programs.statements).toEqual(['read', 'write', 'read']); // the second replica only reads
    await programs.pass(660_000, 60_000);
    programs.statements = [];
    await programs.pass(60_000, 20_000);
    expect(programs.statements).toEqual([]);
  });

  it('is reported by audit, which claims nothing', async () => {
    const audit = (setup: typeof API) => programs.waitFor(reportOn(programs.rootOf(setup)));
    expect((await audit(WORKER)).text).not.toContain('The boot fails');
    expect(await bank().claimants()).toEqual([]);
    const api = await programs.boot(API);
    expect((await audit(WORKER)).text).toMatch(/The boot fails: A running program has claimed.*"api"/);
    expect((await audit(API)).text).not.toContain('The boot fails');
    await api.stop();
    expect((await audit(WORKER)).text).not.toContain('The boot fails');
    expect(await bank().claimants()).toEqual(['api|account:<>']);
  });

  it.each(['api', LONG])('of %s is named by doctor for another namespace, until it expires', async (name) => {
    const doctor = async (namespace: string) =>
      (await runCommand(['doctor', '--namespace', namespace], bank().url)).said.match(/.*has claimed.*/g);
    await programs.boot({ namespace: name });
    await bank().age(-600_000); // so that a slow command finds it
    expect(await doctor('worker')).toEqual([
      expect.stringMatching(/^Note: .*account.*"worker".*does not boot/),
    ]);
    expect(await doctor(name)).toBeNull();
    await bank().age(612_000);
    expect(await doctor('worker')).toBeNull();
  });

  it("is off with otherNamespaces: 'ignore', and in tests", async () => {
    await programs.boot(API);
    await (await programs.boot({ ...WORKER, otherNamespaces: 'ignore' })).deposit();
    process.env['NODE_ENV'] = 'test';
    await (await programs.boot(WORKER)).deposit();
    expect([await bank().balance(), await bank().claimants()]).toEqual([2, ['api|account:<>']]);
  });
}

/* The pending-payments module reads the rows of 0.6, and shares rows with the last release's copy during a deploy. */
import { execFileSync } from 'node:child_process';

import { exportsOf, poll } from '../guarantees/idempotency/payments/recipe-files.js';
import { DAY, MINUTE, page, start } from '../guarantees/idempotency/payments/withdrawals.js';
import { type DatabaseKind, describeOnEachDialect } from '../support/databases.js';
import { seededRandom } from '../support/seed.js';
import { COMMITS, LAST_RELEASE, type Release, REPOSITORY } from './releases.js';

const FLOW = 'apps/demo-billing/src/pending-payments/payment-flow.ts';

async function deploy(release: Release = LAST_RELEASE, kind?: DatabaseKind) {
  const source = execFileSync('git', ['show', `${COMMITS[release]}:${FLOW}`], {
    cwd: REPOSITORY,
    encoding: 'utf8',
  });
  const { Withdrawals } = await exportsOf('docs/payments/pending.md', (code) =>
    code.includes('export abstract class PaymentFlow') ? source : code,
  );
  const shop = await start(kind);
  const { db, locks, bank } = shop;
  const old = Object.assign(new Withdrawals(bank), { db, locks, entity: page.Withdrawal });
  // `old` uses the old flow in a second compiled copy of docs/payments/pending.md, which has its own entity classes.
  // Give it the current flow's hooks, so that both flows write through the same entity classes.
  for (const hook of ['reserve', 'release']) old[hook] = shop.flow[hook];
  return { ...shop, old };
}

it('sends a request once, whichever release gets the retry', async () => {
  const { old, flow, bank } = await deploy();
  for (const [requestId, first, second] of [
    ['a', old, flow],
    ['b', flow, old],
  ]) {
    const request = { subjectId: 'w', requestId, cents: 300 };
    const { id } = await first.start(request);
    expect((await second.start(request)).id).toBe(id);
  }
  await expect(old.start({ subjectId: 'w', requestId: 'a', cents: 1 })).rejects.toMatchObject({
    status: 422,
  });
  await expect(flow.start({ subjectId: 'w', requestId: 'a', cents: 300, added: 1 })).rejects.toMatchObject({
    response: { statusCode: 422, status: 'PENDING' },
  });
  expect(bank.send).toHaveBeenCalledTimes(2);
});

it('does not send a request again that 0.6 has sent', async () => {
  const { old, flow, bank } = await deploy('0.6');
  const request = { subjectId: 'w', requestId: 'a', cents: 300 };
  const { id } = await old.start(request);
  expect((await flow.start(request)).id).toBe(id);
  await expect(flow.start({ ...request, added: 1 })).rejects.toMatchObject({
    response: { statusCode: 422, status: 'PENDING' },
  });
  expect(bank.send).toHaveBeenCalledTimes(1);
});

it.each([
  ['UNKNOWN', 'unknown-status'],
  ['PENDING', 'overdue'],
])(
  'lets the last release keep and then book a row that was %s and is listed as %s',
  async (status, problem) => {
    const { old, withdraw, transfers, after, skip, cents, problems } = await deploy();
    const { id } = await withdraw();
    transfers.set(id, status);
    await after(DAY);
    transfers.clear();
    await old.settle(id);
    expect([await cents(), await old.problems()]).toMatchObject([700, [{ problem }]]);
    transfers.set(id, 'FAILED');
    skip(61 * MINUTE);
    await poll(old);
    expect([await cents(), await problems()]).toEqual([1_000, []]);
  },
);

it('lists a paid row that 0.6 has released for an unknown status', async () => {
  const { old, withdraw, transfers, after, problems } = await deploy('0.6');
  const { id } = await withdraw();
  transfers.set(id, 'in_review');
  await old.settle(id);
  transfers.set(id, 'SUCCEEDED');
  await after(DAY);
  expect(await problems()).toEqual(['conflict']);
});

const bug = () => Promise.reject(new Error('a bug'));

it('lets the last release list, protect and book a row whose booking has failed', async () => {
  const { old, flow, withdraw, transfers, problems } = await deploy();
  const { id } = await withdraw();
  transfers.set(id, 'SUCCEEDED');
  old.confirm = flow.confirm = bug;
  for (const each of [flow, old]) await expect(each.settle(id)).rejects.toThrow('a bug');
  await expect(old.resolve(id, 'FAILED')).rejects.toThrow('SUCCEEDED');
  expect(await old.problems()).toMatchObject([{ problem: 'booking-failed' }]);
  old.confirm = jest.fn();
  for (const each of [old, flow, old]) await each.settle(id);
  expect([await problems(), old.confirm.mock.calls.length]).toEqual([[], 1]);
});

describeOnEachDialect('the copies of the last release and of today', (_, kind) => {
  it('book each payment once, under random retries, polls, failing hooks and decisions by hand', async () => {
    const { old, flow, bank, transfers, skip, cents, problems } = await deploy(LAST_RELEASE, kind);
    const random = seededRandom('two copies');
    const pick = <T>(...choices: T[]) => choices[Math.floor(random() * choices.length)]!;
    const { release } = flow;
    const bookings: string[] = [];
    let isBroken = false;
    const confirm = async (_: unknown, { id }: { id: string }) => (isBroken ? bug() : bookings.push(id));
    for (const each of [old, flow])
      Object.assign(each, {
        confirm,
        release: (manager: unknown, row: { id: string }) =>
          release(manager, row).then(() => confirm(manager, row)),
      });
    let [spent, byHand] = [0, 0];
    for (let i = 0; i < 20; i++) {
      const request = { subjectId: 'w', requestId: `${i}`, cents: 1 };
      const { id } = await pick(old, flow).start(request);
      const status = pick('SUCCEEDED', 'FAILED');
      transfers.set(id, status);
      const earlierByHand = byHand;
      const markByHand = () =>
        flow.resolve(id, `${status}_BY_HAND`).then(() => (byHand++, bookings.push(id)));
      for (let round = 0; round < 3; round++) {
        skip(MINUTE / 10);
        isBroken = round === 0 || random() < 0.5;
        const act = (each: typeof flow) =>
          pick(
            () => each.start(request),
            () => each.settle(id),
            () => each.resolve(id, status),
            () => poll(each),
            markByHand,
          )();
        await Promise.allSettled([act(old), act(flow)]);
      }
      isBroken = false;
      expect((await pick(old, flow).settle(id)).status).toBe(status);
      if (status === 'SUCCEEDED' || byHand > earlierByHand) spent += 1;
    }
    expect([bookings, bank.send.mock.calls.length, await cents(), await problems()]).toEqual([
      [...transfers.keys()],
      20,
      1_000 - spent,
      [],
    ]);
    expect([byHand > 0, byHand < 20]).toEqual([true, true]);
  }, 120_000);
});

/* The pending-payments module of 0.6 and the present one work on the same rows, as during a deploy. */
import { execFileSync } from 'node:child_process';

import { exportsOf, poll } from '../guarantees/payments/recipe-files.js';
import { DAY, MINUTE, page, start } from '../guarantees/payments/withdrawals.js';
import { REPOSITORY } from './releases.js';

const FLOW_OF_0_6 = '570b068d:apps/demo-billing/src/pending-payments/payment-flow.ts';

async function deploy() {
  const source = execFileSync('git', ['show', FLOW_OF_0_6], { cwd: REPOSITORY, encoding: 'utf8' });
  const { Withdrawals } = await exportsOf('docs/pending-payments.md', (code) =>
    code.includes('export abstract class PaymentFlow') ? source : code,
  );
  const shop = await start();
  const { db, locks, bank } = shop;
  const old = Object.assign(new Withdrawals(bank), { db, locks, entity: page.Withdrawal });
  // `old` uses the 0.6 flow in a second compiled copy of docs/pending-payments.md, which has its own entity classes.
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
    status: 409,
  });
  await expect(flow.start({ subjectId: 'w', requestId: 'a', cents: 300, added: 1 })).rejects.toMatchObject({
    response: { statusCode: 422, status: 'PENDING' },
  });
  expect(bank.send).toHaveBeenCalledTimes(2);
});

it.each([
  ['UNKNOWN', 'unknown-status'],
  ['PENDING', 'overdue'],
])('lets 0.6 keep and then book a row that was %s and is listed as %s', async (status, problem) => {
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
});

it('lists a paid row that 0.6 has released for an unknown status', async () => {
  const { old, withdraw, transfers, after, problems } = await deploy();
  const { id } = await withdraw();
  transfers.set(id, 'in_review');
  await old.settle(id);
  transfers.set(id, 'SUCCEEDED');
  await after(DAY);
  expect(await problems()).toEqual(['conflict']);
});

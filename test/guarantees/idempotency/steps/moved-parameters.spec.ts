import { runInNewContext } from 'node:vm';

import type { Type } from '@nestjs/common';
import { type Attempt, CurrentAttempt, Idempotent } from 'nestjs-distributed-lock';

import { deployment, SWEEP_MS } from './deployment.js';
import { failing, told } from './provider.js';

/**
 * Leaves a call unfinished in a method with the parameter list `before`, and then recovers it in a version with the
 * parameter list `after`. The last parameter of each list receives the attempt.
 */
async function recovered(before: string, after: string, { isRetried = false } = {}) {
  const { start, clock } = deployment();
  const [connect, runs] = [failing(), { count: 0 }];
  async function body(attempt: Attempt) {
    runs.count += 1;
    await attempt.step('charge', {}, () => 'charged', { onUnknown: 'reject' });
    connect();
  }
  function billingWith(parameters: string): Type {
    const source = `(class Billing { async pay(${parameters}) { await body(${parameters.split(' ').at(-1)}); } })`;
    const Billing = runInNewContext(source, { body }) as Type;
    const descriptor = Object.getOwnPropertyDescriptor(Billing.prototype, 'pay')!;
    CurrentAttempt()(Billing.prototype, 'pay', parameters.split(', ').length - 1);
    Idempotent('payment:<0>', { recover: true })(Billing.prototype, 'pay', descriptor);
    Object.defineProperty(Billing.prototype, 'pay', descriptor);
    return Billing;
  }
  const Old = billingWith(before);
  const old = await start([Old]);
  old.calls.sweeps.stop();
  await told(old.app.get(Old).pay('1', { card: 'visa' }, { user: 'ann' }));
  const New = billingWith(after);
  const { calls, app } = await start([New]);
  if (isRetried) await app.get(New).pay('1', { card: 'visa' }, { user: 'ann' });
  await clock.advance(2 * SWEEP_MS);
  const reasons = (await calls.unfinished()).map(({ reason }) => reason ?? 'recovery due');
  return { reruns: runs.count - 1, reasons };
}

describe.each([
  ['id, card, user, attempt', 'id, card, locale, user, attempt'],
  ['id, card, user, attempt', 'id, user, card, attempt'],
  ['id, card, user, attempt', 'id, user, attempt'],
  ['id, card, {user}, attempt', 'id, card, locale, {user}={}, attempt'],
  ['e, {card:t}, {user:n}, r', 'e, {user:t}, {card:n}, r'],
])('a recovery after a deploy from (%s) to (%s)', (before, after) => {
  it('is left to an operator, before anything runs', async () =>
    expect(await recovered(before, after)).toEqual({
      reruns: 0,
      reasons: ['code-changed'],
    }));
});

it.each([
  ['appended', 'id, card, user, attempt', 'id, card, user, locale, attempt'],
  ['renamed', 'id, card, user, attempt', 'id, source, customer, attempt'],
  ['destructured', 'id, card, user, attempt', 'id, {card}, {user}, attempt'],
  ['no longer destructured', 'id, {card}, {user}, attempt', 'id, card, user, attempt'],
  ['minified', 'id, card, to, attempt', 'to, id, e, t'],
  ['minified anew', 'e, t, n, r', 't, n, e, i'],
  ['destructured and minified anew', 'e, {card:t}, {user:n}, r', 'n, {card:e}, {user:r}, t'],
])('parameters that are %s have not moved', async (_, before, after) =>
  expect(await recovered(before, after)).toEqual({ reruns: 1, reasons: [] }),
);

it("a client's retry is not stopped by moved parameters, because it brings its own arguments", async () => {
  const [before, after] = ['id, card, user, attempt', 'id, user, card, attempt'];
  expect(await recovered(before, after, { isRetried: true })).toEqual({
    reruns: 1,
    reasons: [],
  });
});

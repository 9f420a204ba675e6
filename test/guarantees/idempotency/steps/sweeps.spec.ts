// A sweep also finds entries of calls that need no recovery.
import { deferred } from '../../../support/deferred.js';
import { billingWith, codes, deployment, LEASE_MS, SWEEP_MS } from './deployment.js';
import { WITH_KEYS } from './provider.js';

it('a slow call that still runs is logged, and left alone', async () => {
  const { boot, clock } = deployment();
  const response = deferred();
  const slow = await boot(billingWith(({ step }) => step('charge', {}, () => response.promise, WITH_KEYS)));
  const call = slow.pay();
  await clock.advance(10 * LEASE_MS);
  const claims = slow.sent.filter((request) => request === 'claim');
  response.resolve();

  expect([await call, claims, codes()]).toEqual(['ok', ['claim'], ['CALL_OVERDUE']]);
});

it('the entry of a completed call is closed, if the call itself could not close it', async () => {
  const { boot, clock, booked } = deployment();
  const { pay, calls, state, sent } = await boot();
  calls.subscribe(({ type }) => void (state.isCut ||= type === 'completed'));
  expect(await pay()).toBe('ok');
  await clock.advance(0);
  state.isCut = false;
  await clock.advance(2 * LEASE_MS);
  sent.length = 0;
  await clock.advance(10 * LEASE_MS);

  expect([booked, sent.filter((request) => request === 'get'), codes()]).toEqual([['1'], [], []]);
});

it('a recovery that fails before its claim is repeated after a minute, and not in each sweep', async () => {
  const { boot, body, clock, provider } = deployment();
  const guard = { isClosed: false, rejections: 0 };
  const above: MethodDecorator = (_, __, descriptor: PropertyDescriptor) => {
    const method = descriptor.value;
    descriptor.value = function (...args: unknown[]) {
      if (!guard.isClosed) return method.apply(this, args);
      guard.rejections += 1;
      return Promise.reject(new Error('no user'));
    };
  };
  const { pay } = await boot(billingWith(body, {}, above));
  provider.faults.push('timeout');
  await pay();
  guard.isClosed = true;

  await clock.advance(10 * SWEEP_MS);
  expect(guard.rejections).toBe(1);
  await clock.advance(6 * SWEEP_MS);
  expect(guard.rejections).toBe(2);
});

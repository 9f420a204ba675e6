// Runs the scheduled recovery of docs/production/hosting.md, beside an instance that serves the payment guide.

import { Opened } from '../../../support/opened.js';
import { until } from '../../../support/eventually.js';
import { describeWithServers } from '../../../support/servers/index.js';
import { exportsOf } from '../../idempotency/payments/recipe-files.js';
import { boot, loadGuide, migrate, NO_CAMPAIGN, PAGE, startHost } from './hosted-shop.js';

/** Loads src/recover.ts. Its pause lasts as long as `wait`, so that a test needs no fixed time. */
async function loadFunction(module: unknown, wait: () => Promise<void>) {
  const { handler, GET, provide } = await exportsOf(PAGE, (code) =>
    code
      .replace(/^import { (setTimeout|AppModule) }.*/gm, 'let $1;')
      .concat('export const provide = (...all) => ([AppModule, setTimeout] = all);'),
  );
  provide(module, wait);
  const get = async (secret: string): Promise<number> =>
    (await GET(new Request('http://localhost', { headers: { authorization: `Bearer ${secret}` } }))).status;
  return { handler, get };
}

describeWithServers(['postgres'], 'the scheduled recovery', () => {
  const opened = new Opened();

  it('books the charges that a serving instance has left, also in a warm function', async () => {
    const { count } = await startHost(opened);
    await migrate(2);
    const serving = await loadGuide(NO_CAMPAIGN);
    const app = await boot(opened, serving.BillingModule);
    const timedOut = jest
      .spyOn(app.get(serving.PaymentGateway), 'charge')
      .mockRejectedValue(new Error('timeout'));

    Object.assign(process.env, { RECOVERY: 'true', CRON_SECRET: 'secret' });
    const { BillingModule, PaymentGateway } = await loadGuide(NO_CAMPAIGN);
    const repeated = jest.spyOn(PaymentGateway.prototype, 'charge');
    const { handler, get } = await loadFunction(BillingModule, () =>
      until('a recovery has started', () => repeated.mock.calls.length === timedOut.mock.calls.length),
    );
    const pay = (id: number) => app.get(serving.BillingService).pay(id, 'a', 'tok_visa');

    await expect(pay(1)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
    await handler();
    expect(await count("invoice WHERE status = 'PAID'")).toBe(1);

    await expect(pay(2)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
    expect(await get('secret')).toBe(200);
    expect(await count("invoice WHERE status = 'PAID'")).toBe(2);
    expect(repeated.mock.calls).toEqual(timedOut.mock.calls);
  });

  it.each([undefined, 'secret'])('rejects a stranger if CRON_SECRET is %s', async (CRON_SECRET) => {
    const env = jest.replaceProperty(process, 'env', { ...process.env, CRON_SECRET });
    opened.atEnd(async () => env.restore());
    const { get } = await loadFunction(undefined, async () => undefined);
    expect(await get('undefined')).toBe(401);
  });
});

/* Runs the code of docs/pending-payments.md, with the module that it copies from the demo. */
import { AsyncResource } from 'node:async_hooks';

import { LockTesting } from 'nestjs-distributed-lock/testing';

import { describeOnEachDialect, type DatabaseKind } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';
import { exportsOf, poll, wallClock } from './recipe-files.js';
import { afterTest, boot, QUIET, told } from './shop.js';

const MINUTE = 60_000;
const DAY = 24 * 60 * MINUTE;
const fromOutside = AsyncResource.bind(<T>(work: () => T) => work());

let page: Awaited<ReturnType<typeof exportsOf>>;
beforeAll(async () => void (page = await exportsOf('docs/pending-payments.md')));

async function start(kind: DatabaseKind = 'sqlite') {
  const { Bank, PendingPayments, PendingPaymentsModule, Wallet, Withdrawal, Withdrawals } = page;
  const { skip, restore } = wallClock();
  afterTest(restore);
  const transfers = new Map<string, string>();
  const bank = {
    send: jest.fn(async (id: string) => (transfers.set(id, 'PENDING'), { status: 'PENDING' })),
    find: jest.fn(async (id: string) => (transfers.has(id) ? { status: transfers.get(id) } : null)),
  };
  const { app, db, ...booted } = await boot({
    kind,
    entities: [Wallet, Withdrawal],
    seed: ({ manager }) => manager.insert(Wallet, { id: 'w', cents: 1_000 }),
    lockOptions: { strict: '0.7', defaults: { waitMs: 60_000 } },
    imports: [PendingPaymentsModule],
    providers: [Withdrawals, { provide: Bank, useValue: bank }],
  });
  const flow = app.get(Withdrawals);
  return {
    ...booted,
    bank,
    transfers,
    flow,
    db,
    tick: () => app.get(PendingPayments).poll(),
    /** Lets time pass, and settles the rows that are due. */
    after: (ms: number) => (skip(ms), poll(flow)),
    skip,
    withdraw: (requestId = 'a', cents = 300) => flow.start({ subjectId: 'w', requestId, cents }),
    cents: async () =>
      (await db.manager.findOneByOrFail<{ id: string; cents: number }>(Wallet, { id: 'w' })).cents,
    problems: async () =>
      (await flow.problems()).map(({ problem }: { problem: string }) => problem ?? 'overdue'),
  };
}

describeOnEachDialect('a pending payment', (_, kind) => {
  it('is sent once for a double click, released once, and logs nothing', async () => {
    const { withdraw, bank, transfers, flow, cents, report, tick, skip } = await start(kind);
    const [first, second] = await Promise.all([withdraw(), withdraw()]);
    expect([second.id, bank.send.mock.calls.length, await cents()]).toEqual([first.id, 1, 700]);
    transfers.set(first.id, 'FAILED');
    skip(MINUTE);
    await tick();
    await eventually(async () => expect(await cents()).toBe(1_000));
    await Promise.all([flow.settle(first.id), flow.settle(first.id)]);
    expect(await cents()).toBe(1_000);
    expect(await report()).toEqual(QUIET);
  });
});

it('rejects a repeated request with other data, an invalid request id, and more than is there', async () => {
  const { withdraw, bank, cents } = await start();
  await withdraw('a', 300);
  await expect(withdraw('a', 301)).rejects.toThrow('other data');
  await expect(withdraw('', 1)).rejects.toThrow('request id');
  await expect(withdraw('b', 701)).rejects.toThrow('Conflict');
  expect([bank.send.mock.calls.length, await cents()]).toEqual([1, 700]);
});

it.each([undefined, '', 'pi_1', '00000000-0000-4000-8000-000000000000'])(
  'ignores the foreign id %j',
  async (id) => {
    const { withdraw, flow, bank } = await start();
    await withdraw();
    expect([await flow.settle(id), await flow.cancel(id), await flow.resolve(id, 'FAILED')]).toEqual([
      null,
      null,
      null,
    ]);
    expect(bank.find).not.toHaveBeenCalled();
  },
);

it('releases and lists a lost request only after visibleAfterMs, and never because a look-up failed', async () => {
  const { withdraw, bank, after, cents, problems, flow } = await start();
  bank.send.mockRejectedValueOnce(new Error('timeout'));
  const { id } = await withdraw();
  await after(9 * MINUTE);
  bank.find.mockRejectedValueOnce(new Error('unavailable'));
  await after(9 * MINUTE);
  bank.find.mockResolvedValueOnce({ status: 'NOT_RECEIVED' }); // a rate limit
  await after(MINUTE);
  expect(await cents()).toBe(700);
  await after(MINUTE);
  expect([(await flow.read(id)).status, await cents(), await problems()]).toEqual([
    'NOT_RECEIVED',
    1_000,
    ['not-received'],
  ]);
  expect(bank.send).toHaveBeenCalledTimes(1);
});

it('never releases an acknowledged request, and lists it when it is overdue', async () => {
  const { withdraw, transfers, after, cents, problems, flow } = await start();
  const { id } = await withdraw();
  transfers.clear();
  await after(DAY);
  expect([await cents(), await problems()]).toEqual([700, ['overdue']]);
  await expect(flow.resolve(id, 'DISMISSED')).rejects.toThrow('needs a result');
  await flow.resolve(id, 'FAILED');
  expect([await cents(), await problems()]).toEqual([1_000, []]);
});

it('lists money that comes back without a webhook, and does not list it again after a dismissal', async () => {
  const { withdraw, transfers, after, problems, flow, bank } = await start();
  const { id } = await withdraw();
  transfers.set(id, 'SUCCEEDED');
  await after(MINUTE);
  await after(29 * DAY);
  transfers.set(id, 'FAILED');
  await after(DAY);
  expect(await problems()).toEqual(['conflict']);
  await expect(flow.resolve(id, 'SUCCEEDED')).rejects.toThrow('has reported FAILED');
  flow.reverse = undefined;
  await expect(flow.resolve(id, 'FAILED')).rejects.toThrow('no reverse()');
  await flow.resolve(id, 'DISMISSED');
  await flow.settle(id);
  expect(await problems()).toEqual([]);
  bank.find.mockClear();
  await after(DAY);
  expect(bank.find).not.toHaveBeenCalled();
});

it('lists money that moves after its release, and lets an operator book it once', async () => {
  const { withdraw, bank, transfers, after, cents, problems, flow } = await start();
  bank.send.mockRejectedValueOnce(new Error('timeout'));
  const { id } = await withdraw();
  await after(11 * MINUTE);
  transfers.set(id, 'SUCCEEDED');
  await after(DAY);
  expect([await cents(), await problems()]).toEqual([1_000, ['conflict']]);
  await flow.resolve(id, 'SUCCEEDED');
  await flow.resolve(id, 'SUCCEEDED');
  expect([await cents(), await problems()]).toEqual([700, []]);
});

it('keeps the URL of a pending payment if a look-up omits it', async () => {
  const { withdraw, bank, after } = await start();
  bank.send.mockResolvedValueOnce({ status: 'PENDING', detail: 'https://pay.example' } as never);
  bank.find.mockResolvedValue({ status: 'PENDING' });
  await withdraw();
  await after(MINUTE);
  expect((await withdraw()).detail).toBe('https://pay.example');
});

it('logs a request that the provider has not taken, even if it is not listed', async () => {
  const { withdraw, bank, flow, problems, lines } = await start();
  flow.callerRetries = true;
  bank.send.mockResolvedValueOnce({ status: 'NOT_RECEIVED', detail: 'invalid API key' } as never);
  await withdraw();
  expect([await problems(), lines]).toEqual([[], [expect.stringContaining('invalid API key')]]);
});

it('does not send after it has lost the lock', async () => {
  const { withdraw, bank, db } = await start();
  db.subscribers.push({ afterTransactionCommit: () => LockTesting.lose('wallet:w') });
  expect(await told(withdraw())).toBe('LEASE_LOST');
  expect(bank.send).not.toHaveBeenCalled();
});

it('does not let a slow look-up hide a newer report', async () => {
  const { withdraw, bank, transfers, flow, problems, cents } = await start();
  const { id } = await withdraw();
  bank.find.mockImplementationOnce(async () => {
    transfers.set(id, 'FAILED');
    await fromOutside(() => flow.settle(id));
    return { status: 'SUCCEEDED' };
  });
  expect(await flow.settle(id)).toMatchObject({ status: 'FAILED', providerStatus: 'FAILED' });
  expect([await cents(), await problems()]).toEqual([1_000, []]);
});

it('settles another row of the same wallet within two ticks while 300 look-ups hang', async () => {
  const { withdraw, bank, flow, tick, skip } = await start();
  for (let i = 0; i < 300; i++) await withdraw(`hanging-${i}`, 1);
  skip(1);
  const { id } = await withdraw('last');
  const outage = deferred();
  bank.find.mockImplementation(async (asked) => {
    if (asked === id) return { status: 'SUCCEEDED' };
    await outage.promise;
    throw new Error('timeout');
  });
  afterTest(() => outage.resolve());
  skip(MINUTE);
  await tick();
  await tick();
  await eventually(async () => expect((await flow.read(id)).status).toBe('SUCCEEDED'));
  expect(bank.find).toHaveBeenCalledTimes(301);
});

/* Runs the code of docs/payments/pending.md, with the module that it copies from the demo. */
import { AsyncResource } from 'node:async_hooks';

import { LockTesting } from 'nestjs-distributed-lock/testing';
import { unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { seededRandom } from '../../../support/seed.js';
import { QUIET, told } from './shop.js';
import { DAY, MINUTE, page, start } from './withdrawals.js';

const fromOutside = AsyncResource.bind(<T>(work: () => T) => work());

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

it('does not let an operator release a paid row whose confirm() throws', async () => {
  const { withdraw, transfers, flow, cents } = await start();
  const { id } = await withdraw();
  transfers.set(id, 'SUCCEEDED');
  flow.confirm = () => Promise.reject(new Error('a bug'));
  await expect(flow.resolve(id, 'FAILED')).rejects.toThrow('has reported SUCCEEDED');
  expect([(await flow.read(id)).status, await cents()]).toEqual(['PENDING', 700]);
});

it('keeps the URL of a pending payment if a look-up omits it, and removes it for an empty one', async () => {
  const { withdraw, bank, after } = await start();
  bank.send.mockResolvedValueOnce({ status: 'PENDING', detail: 'https://pay.example' } as never);
  bank.find.mockResolvedValue({ status: 'PENDING' });
  await withdraw();
  await after(MINUTE);
  expect((await withdraw()).detail).toBe('https://pay.example');
  bank.find.mockResolvedValue({ status: 'PENDING', detail: '' } as never);
  await after(MINUTE);
  expect((await withdraw()).detail).toBe('');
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

describe('an unknown status', () => {
  const reports = [{ status: 'UNKNOWN' }, { status: 'succeeded' }, { state: 'paid' }, undefined];

  it.each(reports)(
    'such as %j from find() releases nothing, is logged once, and is listed until the result',
    async (report) => {
      const { withdraw, bank, after, cents, problems, lines, flow } = await start();
      bank.send.mockRejectedValueOnce(new Error('timeout'));
      const { id } = await withdraw();
      lines.length = 0;
      for (const found of [report, null, report]) {
        bank.find.mockResolvedValue(found as never);
        await after(DAY / 100);
        expect([await cents(), await problems()]).toEqual([700, ['unknown-status']]);
      }
      bank.find.mockResolvedValue({ status: 'SUCCEEDED' });
      expect((await flow.settle(id)).status).toBe('SUCCEEDED');
      expect([await problems(), lines]).toEqual([[], [expect.stringContaining('unknown-status')]]);
    },
  );

  it.each(reports.filter(Boolean))('such as %j from send() releases nothing', async (report) => {
    const { withdraw, bank, after, cents, problems } = await start();
    bank.send.mockResolvedValueOnce(report as never);
    // An unknown status must be stored as PENDING, because a replica of 0.6 would treat any other stored status as a
    // failure.
    expect(await withdraw()).toMatchObject({ status: 'PENDING', providerStatus: 'PENDING' });
    await after(20 * MINUTE);
    expect([await cents(), await problems()]).toEqual([700, ['unknown-status']]);
  });

  it('is not assumed if send() returns nothing: the provider is asked, as after a timeout', async () => {
    const { withdraw, bank, transfers, after, cents } = await start();
    bank.send.mockImplementationOnce(async (id) => void transfers.set(id, 'PENDING') as never);
    expect(await withdraw()).toMatchObject({ status: 'PENDING', providerStatus: null });
    await after(20 * MINUTE);
    expect(await cents()).toBe(700);
  });

  it.each([
    ['DISMISSED', 700],
    ['FAILED', 1_000],
  ])('after a confirmation is listed until an operator decides %s', async (decision, left) => {
    const { withdraw, transfers, after, cents, problems, flow, lines } = await start();
    const { id } = await withdraw();
    for (const status of ['SUCCEEDED', 'charged_back']) {
      transfers.set(id, status);
      await after(5 * MINUTE);
    }
    expect([await cents(), await problems()]).toEqual([700, ['unknown-status']]);
    await flow.resolve(id, decision);
    await after(DAY);
    expect([await cents(), await problems(), lines]).toEqual([
      left,
      [],
      [expect.stringContaining('charged_back')],
    ]);
  });

  it.each([
    ['PENDING', 'FAILED'],
    ['inquiry', 'DISMISSED'],
  ])('is listed after an operator has resolved the status %s as %s', async (earlier, decision) => {
    const { withdraw, transfers, after, problems, flow, lines } = await start();
    const { id } = await withdraw();
    for (const status of decision === 'FAILED' ? [earlier] : ['SUCCEEDED', earlier]) {
      transfers.set(id, status);
      await after(5 * MINUTE);
    }
    await flow.resolve(id, decision);
    lines.length = 0;
    transfers.set(id, 'captured');
    for (let i = 0; i < 2; i++) await after(DAY);
    expect([await problems(), lines]).toEqual([['unknown-status'], [expect.stringContaining('captured')]]);
  });

  it('is logged as what find() has returned', async () => {
    const { withdraw, bank, after, lines } = await start();
    await withdraw();
    bank.find.mockResolvedValue(undefined as never);
    await after(MINUTE);
    expect(lines).toEqual([expect.stringContaining('the provider reports undefined')]);
  });

  it('from an operator is rejected', async () => {
    const { withdraw, flow, cents } = await start();
    await expect(flow.resolve((await withdraw()).id, 'PAID')).rejects.toThrow('A decision must be');
    expect(await cents()).toBe(700);
  });
});

describe('a problem', () => {
  it('is named before the poller has seen the overdue row', async () => {
    const { withdraw, skip, problems } = await start();
    await withdraw();
    skip(DAY);
    expect(await problems()).toEqual(['overdue']);
  });

  it('can be resolved while the provider is unavailable, without a warning of the guard', async () => {
    const { withdraw, bank, flow, report } = await start();
    const { id } = await withdraw();
    bank.find.mockRejectedValue(new Error('unavailable'));
    await flow.resolve(id, 'FAILED');
    expect(JSON.stringify(await report())).not.toContain('READ_BEFORE_LOCK');
  });

  it('of an overdue row is logged once, although its look-ups fail', async () => {
    const { withdraw, bank, after, lines, problems } = await start();
    await withdraw();
    bank.find.mockRejectedValue(new Error('unavailable'));
    for (let i = 0; i < 3; i++) await after(DAY);
    bank.find.mockResolvedValue({ status: 'PENDING' });
    for (let i = 0; i < 2; i++) await after(DAY);
    expect(await problems()).toEqual(['overdue']);
    bank.find.mockResolvedValue({ status: 'SUCCEEDED' });
    await after(DAY);
    expect([await problems(), lines]).toEqual([[], [expect.stringContaining('overdue')]]);
  });

  it('of a conflict is logged once, and ends when the provider agrees', async () => {
    const { withdraw, transfers, after, lines, problems } = await start();
    const { id } = await withdraw();
    for (const status of ['SUCCEEDED', 'FAILED', 'FAILED']) {
      transfers.set(id, status);
      await after(30 * MINUTE);
    }
    expect(await problems()).toEqual(['conflict']);
    transfers.set(id, 'SUCCEEDED');
    await after(DAY);
    expect([await problems(), lines]).toEqual([[], [expect.stringContaining('conflict')]]);
  });

  it('of a request that was not received ends with one retry, but not with another withdrawal', async () => {
    const { withdraw, bank, flow, lines } = await start();
    const listed = async () =>
      (await flow.problems()).map(({ requestId }: { requestId: string }) => requestId);
    for (const requestId of ['first', 'second']) {
      bank.send.mockResolvedValueOnce({ status: 'NOT_RECEIVED' });
      await withdraw(requestId);
    }
    await withdraw('other-amount', 100);
    await withdraw('other-wallet', 300, 'x');
    expect(await listed()).toEqual(['second']);
    await withdraw('third');
    expect([await listed(), lines.length]).toEqual([[], 2]);
  });

  it('of a request that was not received outlasts a retry with other data, until it is dismissed', async () => {
    const { withdraw, bank, flow, after, problems, cents } = await start();
    bank.send.mockResolvedValueOnce({ status: 'NOT_RECEIVED' });
    const { id } = await withdraw('first', 300);
    await withdraw('corrected', 200);
    expect(await problems()).toEqual(['not-received']);
    await flow.resolve(id, 'DISMISSED');
    await flow.settle(id);
    await after(MINUTE);
    expect([await problems(), await cents()]).toEqual([[], 800]);
  });
});

it('ignores a pending report that follows the result', async () => {
  const { withdraw, bank, flow } = await start();
  bank.send.mockResolvedValueOnce({ status: 'SUCCEEDED', providerId: 'charge' } as never);
  bank.find.mockResolvedValue({ status: 'PENDING', providerId: 'session' } as never);
  expect(await flow.settle((await withdraw()).id)).toMatchObject({
    providerStatus: 'SUCCEEDED',
    providerId: 'charge',
  });
});

it('keeps the reason of a failure if a look-up omits it', async () => {
  const { withdraw, bank, flow } = await start();
  bank.send.mockResolvedValueOnce({ status: 'FAILED', detail: 'declined' } as never);
  bank.find.mockResolvedValue({ status: 'FAILED' });
  expect((await flow.settle((await withdraw()).id)).detail).toBe('declined');
});

describe('a hosted checkout whose response was lost', () => {
  const PAGE = { status: 'PENDING', detail: 'https://pay.example' };
  async function lose() {
    const shop = await start();
    Object.assign(shop.flow, { isHosted: () => true, callerRetries: true });
    shop.bank.send.mockRejectedValueOnce(new Error('timeout'));
    return { ...shop, id: (await shop.withdraw()).id };
  }

  it('gives its URL to a retry, and is then never given up', async () => {
    const { withdraw, bank, after, cents } = await lose();
    bank.find.mockResolvedValueOnce(PAGE);
    expect(await withdraw()).toMatchObject(PAGE);
    await after(20 * MINUTE);
    expect(await cents()).toBe(700);
  });

  it('is not listed again after a retry, when its page appears and expires', async () => {
    const { withdraw, bank, skip, flow, id, problems } = await lose();
    flow.callerRetries = false;
    skip(5_000);
    await flow.settle(id);
    expect(await problems()).toEqual(['not-received']);
    await withdraw('retry');
    for (const report of [PAGE, { status: 'FAILED' }]) {
      bank.find.mockResolvedValue(report);
      await flow.settle(id);
      expect(await problems()).toEqual([]);
    }
  });

  it('is given up after five seconds, and shows no URL if its page appears later', async () => {
    const { withdraw, bank, skip, flow, id, problems, cents } = await lose();
    skip(4_999);
    expect((await withdraw()).status).toBe('PENDING');
    skip(1);
    expect([(await withdraw()).status, await cents()]).toEqual(['NOT_RECEIVED', 1_000]);
    bank.find.mockResolvedValue(PAGE);
    expect([(await flow.settle(id)).detail, await problems()]).toEqual([null, []]);
    bank.find.mockResolvedValue({ status: 'SUCCEEDED' });
    await flow.settle(id);
    expect(await problems()).toEqual(['conflict']);
  });
});

describe('a reused request id', () => {
  it.each(['PENDING', 'SUCCEEDED', 'FAILED'])(
    'gets 422 with the current status %s of the earlier try',
    async (status) => {
      const { withdraw, transfers } = await start();
      const { id } = await withdraw('form', 300);
      transfers.set(id, status);
      await expect(withdraw('form', 301)).rejects.toMatchObject({ status: 422, response: { id, status } });
    },
  );

  // Simulates users who submit payment forms under random events: cart changes, deploys that add an input field, lost
  // requests and lost responses.
  it('lets a client that follows the manual pay each form exactly once', async () => {
    const { bank, transfers, flow, skip } = await start();
    const random = seededRandom('forms');
    const chance = (share: number) => random() < share;
    const pick = (...statuses: string[]) => statuses[Math.floor(random() * statuses.length)]!;
    bank.send.mockImplementation(async (id) => {
      if (chance(0.15)) return { status: 'NOT_RECEIVED' };
      if (chance(0.15)) throw new Error('the request is lost');
      transfers.set(id, pick('PENDING', 'PENDING', 'SUCCEEDED', 'FAILED', 'in_review'));
      if (chance(0.3)) throw new Error('the response is lost');
      return { status: transfers.get(id)! };
    });
    flow.abort = async ({ id }: { id: string }) =>
      transfers.get(id) === 'PENDING' && transfers.set(id, 'FAILED');
    const payments: number[] = [];
    for (let form = 0; form < 40; form++) {
      transfers.clear();
      const request = { subjectId: 'w', requestId: `${form}-0`, cents: 1 };
      let status: string | undefined;
      for (let click = 1; status !== 'SUCCEEDED' && click < 200; click++) {
        if (chance(0.3)) request.cents = 1 + (request.cents % 20);
        if (chance(0.2)) Object.assign(request, { [`field${click}`]: 'new' });
        let told = await flow.start({ ...request }).catch((error: { response: object }) => error.response);
        if (told.statusCode === 422 && told.status === 'PENDING') told = await flow.cancel(told.id);
        status = chance(0.3) ? undefined : told.status; // the client's response is lost
        if (status === 'FAILED' || status === 'NOT_RECEIVED') request.requestId = `${form}-${click}`;
        skip(random() * 8 * MINUTE);
        for (const [id, each] of transfers)
          if (!/SUCCEEDED|FAILED/.test(each) && chance(0.4)) transfers.set(id, pick('SUCCEEDED', 'FAILED'));
        if (chance(0.5)) await flow.settle(told.id);
      }
      payments.push([...transfers.values()].filter((each) => each !== 'FAILED').length);
    }
    expect(payments).toEqual(Array(40).fill(1));
  }, 120_000);
});

it('pays again for a row that a restore has lost, unless an operator has inserted it', async () => {
  const { withdraw, db, bank } = await start();
  const [{ id }] = [await withdraw('a'), await withdraw('b')];
  await unfenced('a restore', async () => {
    await db.query('DELETE FROM withdrawal');
    await db.query(`INSERT INTO withdrawal (id, subjectId, requestId, status, fingerprint, createdAtMs, cents)
    VALUES ('${id}', 'w', 'a', 'SUCCEEDED', 'restored', 0, 300)`);
  });
  await expect(withdraw('a')).rejects.toMatchObject({
    response: { statusCode: 422, id, status: 'SUCCEEDED' },
  });
  expect(bank.send).toHaveBeenCalledTimes(2);
  await withdraw('b');
  expect(bank.send).toHaveBeenCalledTimes(3);
});

describeOnEachDialect('the outbox', (_, kind) => {
  it('mails the receipt and pays the seller once, after a crash at COMMIT and one after the payout', async () => {
    const { withdraw, transfers, flow, db, report, bank } = await start(kind);
    const { afterSale, runTasks, Task } = page;
    const sale = await withdraw();
    transfers.set(sale.id, 'SUCCEEDED');
    flow.confirm = async (manager: unknown, { id }: { id: string }) => {
      await afterSale(manager, id);
      throw new Error('crash before COMMIT');
    };
    await expect(flow.settle(sale.id)).rejects.toThrow('before COMMIT');
    expect(await db.manager.count(Task)).toBe(0);
    flow.confirm = (manager: unknown, { id }: { id: string }) => afterSale(manager, id);
    await flow.settle(sale.id); // nothing runs after this commit, as in a crash

    const receipt = jest.fn(async () => undefined);
    const payout = (id: string) => withdraw(id, 250, 'x');
    const logged = jest.spyOn(console, 'error').mockImplementation(() => undefined);
    await runTasks(db.manager, {
      receipt,
      payout: (id: string) => payout(id).then(() => Promise.reject(new Error('crash'))),
    });
    logged.mockRestore();
    await db.manager.update(Task, { done: false }, { claim: { untilMs: 0 } }); // the claim expires
    for (let i = 0; i < 2; i++) await runTasks(db.manager, { receipt, payout });
    expect(receipt.mock.calls).toEqual([[sale.id]]);
    expect(bank.send.mock.calls.map((call: unknown[]) => call[1])).toEqual([300, 250]);
    expect([await db.manager.countBy(Task, { done: false }), await report()]).toEqual([
      0,
      { listed: [], logged: [expect.stringContaining('booking-failed')] },
    ]);
  });
});

import { type Attempt, UndoneError } from 'nestjs-distributed-lock';

import { limiter } from './limiter.js';
import { RULES, UNFINISHED } from './one-call.js';
import { Declined, failing } from './provider.js';
import { timedCall } from './timed-call.js';
import { collectWarnings } from './warnings.js';

const warnings = collectWarnings();

const SELLERS = ['a', 'b', 'c', 'd'];
const JOINS: Record<string, (branches: Promise<unknown>[]) => Promise<unknown>> = {
  'Promise.all()': (branches) => Promise.all(branches),
  'Promise.allSettled()': async (branches) => {
    if ((await Promise.allSettled(branches)).some(({ status }) => status === 'rejected'))
      throw new Error('a branch has failed');
  },
};

/**
 * A payout fixture with one parallel branch for each seller. A branch reads its seller, transfers the money in a step,
 * and books it in a transaction. Later sellers take longer to read.
 */
function payout({ limit = 100, join = JOINS['Promise.allSettled()']! } = {}) {
  const call = timedCall();
  const stage = { sellers: SELLERS, read: (_seller: string) => {}, book: (_seller: string) => {} };
  const transfer = (input: { card: string }, key: string) =>
    call.sleep(2_000).then(() => call.provider.charge(input, key));
  const pay = async ({ step, transaction }: Attempt) => {
    const limited = limiter(limit);
    const branch = async (seller: string, index: number) => {
      await call.sleep(300 * (index + 1));
      stage.read(seller);
      await step(`transfer ${seller}`, { card: seller }, transfer, RULES);
      await transaction(`book ${seller}`, () => void (stage.book(seller), call.ledger.push(seller)));
    };
    await join(stage.sellers.map((seller, index) => limited(() => branch(seller, index))));
  };
  const money = () => [call.provider.charges.map(({ card }) => card).sort(), call.ledger.toSorted()];
  return { ...call, stage, money, attempt: () => call.run(pay) };
}

const failingFor = (wanted: string, times = 1) => {
  const fail = failing(times);
  return (seller: string) => void (seller === wanted && fail());
};

describe('branches that read before their steps', () => {
  describe.each(Object.entries(JOINS))('in %s', (_, join) => {
    it.each([1, 2, 100])('finish after a timeout, with %d at a time', async (limit) => {
      const { attempt, provider, money } = payout({ limit, join });
      provider.faults.push(undefined as never, 'timeout');
      expect([await attempt(), await attempt(), money()]).toEqual([UNFINISHED, 'ok', [SELLERS, SELLERS]]);
      expect(warnings).toEqual(['CALL_UNFINISHED']);
    });

    it.each([2, 100])('retry a booking whose error is not caught, with %d at a time', async (limit) => {
      const { attempt, stage, money } = payout({ limit, join });
      stage.book = failingFor('a');
      expect([await attempt(), await attempt(), money()]).toEqual([UNFINISHED, 'ok', [SELLERS, SELLERS]]);
    });
  });

  it.each(['read', 'book'] as const)(
    'finish in Promise.all(), one at a time, after a failed %s',
    async (what) => {
      const { attempt, stage, money } = payout({ limit: 1, join: JOINS['Promise.all()'] });
      stage[what] = failingFor('b');
      expect([await attempt(), await attempt(), money()]).toEqual([UNFINISHED, 'ok', [SELLERS, SELLERS]]);
    },
  );

  it('finish after a rerun in which one read has failed', async () => {
    const { attempt, provider, stage, money } = payout();
    provider.faults.push('timeout');
    await attempt();
    stage.read = failingFor('c');
    expect([await attempt(), await attempt(), money()]).toEqual([UNFINISHED, 'ok', [SELLERS, SELLERS]]);
  });
});

it('branches send nothing new if the data has another seller in place of a paid one', async () => {
  const { attempt, provider, stage, money, reasons } = payout();
  provider.faults.push('timeout');
  await attempt();
  stage.sellers = ['a', 'b', 'c', 'substitute'];
  expect([await attempt(), await attempt(), await reasons()]).toEqual([
    UNFINISHED,
    UNFINISHED,
    ['step-missed'],
  ]);
  expect(money()).toEqual([SELLERS, []]);
});

it('a decline in one branch ends the call, although a slower branch has a reservation', async () => {
  const { run, write, sleep, provider, reasons } = timedCall();
  const stage = { delayMs: 0 };
  const rules = { ...RULES, isStoredRefusal: (error: unknown) => error instanceof Declined };
  const pay = (attempt: Attempt) =>
    Promise.all([
      sleep(100).then(() => attempt.step('charge', { card: 'bad' }, provider.charge, rules)),
      sleep(stage.delayMs).then(() => write(attempt, 'note')),
    ]);
  provider.faults.push('timeout');
  expect(await run(pay)).toBe(UNFINISHED);
  stage.delayMs = 1_000;
  expect([await run(pay), await reasons()]).toEqual(['card_declined', []]);
});

it('UndoneError in one branch ends the call, although a slower branch has yet to reach its done step', async () => {
  const { run, charge, sleep, provider, reasons } = timedCall();
  const stage = { delayMs: 0 };
  const cancel = async (attempt: Attempt) => {
    await sleep(100);
    await charge(attempt, 'refund', 'refund');
    throw new UndoneError(new Error('cancelled'));
  };
  const pay = (attempt: Attempt) =>
    Promise.all([cancel(attempt), sleep(stage.delayMs).then(() => charge(attempt, 'mail', 'mail'))]);
  provider.faults.push(undefined as never, 'timeout');
  expect(await run(pay)).toBe(UNFINISHED);
  stage.delayMs = 1_000;
  expect([await run(pay), await reasons(), provider.charges.length]).toEqual(['cancelled', [], 2]);
});

it('a branch whose replay has failed does not stop the call for the work behind it', async () => {
  const { run, charge, write, sleep, database, ledger } = timedCall();
  const read = failing();
  const pay = (attempt: Attempt) =>
    JOINS['Promise.allSettled()']([
      write(attempt, 'reserve').then(() => charge(attempt)),
      sleep(100)
        .then(read)
        .then(() => write(attempt, 'note')),
    ]);
  await run(pay);
  jest.spyOn(database, 'claimWithin').mockRejectedValueOnce(new Error('connection terminated'));
  expect([await run(pay), await run(pay), ledger]).toEqual([UNFINISHED, 'ok', ['reserve', 'note']]);
});

describe('a new step or transaction that waits for the work of earlier attempts', () => {
  it('gets the error that has stopped the attempt in another branch', async () => {
    const { run, charge, write, sleep, provider, ledger } = timedCall();
    provider.faults.push('timeout', 'timeout');
    await run((attempt) => Promise.allSettled([charge(attempt), charge(attempt, 'fee', 'fee')]));
    const errors: string[] = [];
    await run((attempt) =>
      Promise.all([
        write(attempt, 'book').catch(({ message }: Error) => errors.push(message)),
        sleep(100).then(() => charge(attempt, 'amex')),
      ]),
    );
    expect([errors, ledger]).toEqual([[expect.stringContaining('another input')], []]);
  });

  it('blames no deploy if a failed read has ended the branch with that work', async () => {
    const { run, charge, sleep, provider, reasons } = timedCall();
    await run((attempt) => charge(attempt).then(failing()));
    const pay = (attempt: Attempt) =>
      Promise.all([
        sleep(100)
          .then(failing())
          .then(() => charge(attempt)),
        charge(attempt, 'mail', 'mail'),
      ]);
    expect([await run(pay), await run(pay), await reasons()]).toEqual([
      UNFINISHED,
      UNFINISHED,
      ['no-recover'],
    ]);
    expect(provider.charges).toEqual([{ card: 'visa' }]);
  });

  it('blames no deploy if a failed step may have ended the branch with that work', async () => {
    const { run, charge, provider, reasons } = timedCall();
    provider.faults.push('timeout', undefined as never, 'timeout');
    await run((attempt) => Promise.allSettled([charge(attempt), charge(attempt, 'fee', 'fee')]));
    const errors: string[] = [];
    await run(async (attempt) => {
      await Promise.allSettled([
        charge(attempt).then(() => charge(attempt, 'fee', 'fee')),
        charge(attempt, 'mail', 'mail').catch(({ message }: Error) => errors.push(message)),
      ]);
    });
    expect([errors, await reasons()]).toEqual([
      [
        expect.stringContaining(
          'a step or a transaction has failed before this attempt reached its done step "fee"',
        ),
      ],
      ['no-recover'],
    ]);
  });
});

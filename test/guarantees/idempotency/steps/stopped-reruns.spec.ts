// A rerun with unchanged code can look like a rerun that takes another path. Each pair of tests here has two programs
// that make the same calls to the library, although only one is safe to continue. The library cannot tell them apart,
// so it stops both, but in a way that allows a later retry.
import { type Attempt, UndoneError } from 'nestjs-distributed-lock';

import { billingWith, codes, deployment, logged, SWEEP_MS } from './deployment.js';
import { limiter } from './limiter.js';
import { RULES, UNFINISHED } from './one-call.js';
import { failing, WITH_KEYS } from './provider.js';
import { timedCall } from './timed-call.js';
import { collectWarnings } from './warnings.js';

collectWarnings();

const LONGER_THAN_WAIT_MS = 20_000;

/** A fixture for one idempotent call that records which library methods each of its runs calls. */
function observedCall() {
  const call = timedCall();
  const runs: string[][] = [];
  const pay = (attempt: Attempt, name: string) => {
    runs.at(-1)!.push(`step ${name}`);
    return call.charge(attempt, name, name);
  };
  const write = ({ transaction }: Attempt, name: string, check = () => {}) => {
    runs.at(-1)!.push(`transaction ${name}`);
    return transaction(name, () => void (check(), call.ledger.push(name)));
  };
  async function attempts(count: number, work: (attempt: Attempt) => Promise<unknown>) {
    const told = [];
    while (told.length < count) told.push(await call.run((attempt) => (runs.push([]), work(attempt))));
    return told;
  }
  const effects = () => [...call.provider.charges.map(({ card }) => card), ...call.ledger];
  const state = async () => ({
    runs: structuredClone(runs),
    effects: effects(),
    reasons: await call.reasons(),
  });
  return { ...call, pay, write, attempts, effects, state };
}

/** Runs at most `limit` branches at a time, and throws the first error when all have ended. */
async function settleAll(limit: number, branches: (() => Promise<unknown>)[]): Promise<void> {
  const ends = await Promise.allSettled(branches.map(limiter(limit)));
  for (const end of ends) if (end.status === 'rejected') throw end.reason;
}

describe('a branch that has failed at a read, and was overtaken behind a limit,', () => {
  function payout() {
    const [call, read] = [observedCall(), failing()];
    const branchesOf = (attempt: Attempt) => [
      async () => (read(), call.pay(attempt, 'a')),
      () => call.pay(attempt, 'b'),
    ];
    const behind = (limit: number) => (attempt: Attempt) => settleAll(limit, branchesOf(attempt));
    return { ...call, branchesOf, behind };
  }

  it('looks like a payment whose fallback has paid', async () => {
    const [loop, fallback, read] = [payout(), observedCall(), failing()];
    await loop.attempts(3, loop.behind(1));
    await fallback.attempts(3, async (attempt) => {
      await (async () => (read(), fallback.pay(attempt, 'a')))().catch(() => fallback.pay(attempt, 'b'));
      throw new Error('connection terminated');
    });
    const stopped = {
      runs: [['step b'], ['step a', 'step b'], ['step a', 'step b']],
      effects: ['b'],
      reasons: ['step-missed'],
    };
    expect([await loop.state(), await fallback.state()]).toEqual([stopped, stopped]);
  });

  it('finishes once the limit is raised', async () => {
    const { attempts, behind, effects } = payout();
    await attempts(3, behind(1));
    expect([await attempts(1, behind(2)), effects()]).toEqual([['ok'], ['b', 'a']]);
  });

  it('is not overtaken in Promise.all()', async () => {
    const { attempts, branchesOf, effects } = payout();
    const told = await attempts(2, (attempt) => Promise.all(branchesOf(attempt).map(limiter(1))));
    expect([told.at(-1), effects()]).toEqual(['ok', ['a', 'b']]);
  });
});

describe('a branch that has failed at a transaction, and was overtaken behind a limit,', () => {
  function payout() {
    const [call, check] = [observedCall(), failing()];
    const behind = (limit: number) => (attempt: Attempt) =>
      settleAll(limit, [() => call.write(attempt, 'book', check), () => call.pay(attempt, 'next')]);
    return { ...call, behind };
  }

  function refund() {
    const [call, check] = [observedCall(), failing()];
    const endingWith = (end: (error: unknown) => unknown) => (attempt: Attempt) =>
      call.write(attempt, 'book', check).catch(async (error: unknown) => {
        await call.pay(attempt, 'next');
        throw end(error);
      });
    return { ...call, endingWith };
  }

  it('looks like a method that refunds, and throws the error again', async () => {
    const [loop, undoing] = [payout(), refund()];
    await loop.attempts(3, loop.behind(1));
    await undoing.attempts(
      3,
      undoing.endingWith((error) => error),
    );
    const stopped = {
      runs: Array.from({ length: 3 }, () => ['transaction book', 'step next']),
      effects: ['next'],
      reasons: ['error-caught'],
    };
    expect([await loop.state(), await undoing.state()]).toEqual([stopped, stopped]);
  });

  it('books once the limit is raised', async () => {
    const { attempts, behind, effects } = payout();
    await attempts(3, behind(1));
    expect([await attempts(1, behind(2)), effects()]).toEqual([['ok'], ['next', 'book']]);
  });

  it('differs from that method once it throws UndoneError', async () => {
    const { attempts, endingWith, effects, reasons } = refund();
    const [rethrowing, undoing] = [
      endingWith((error) => error),
      endingWith((error) => new UndoneError(error)),
    ];
    await attempts(3, rethrowing);
    expect([await attempts(1, undoing), effects(), await reasons()]).toEqual([
      ['connection terminated'],
      ['next'],
      [],
    ]);
  });
});

describe('a branch whose read outlasts the wait', () => {
  /**
   * A payout with two parallel branches, for the sellers `slow` and `new`. Its first run pays `slow`, and fails at the
   * read that precedes paying `new`.
   */
  async function payout() {
    const call = observedCall();
    const read = failing();
    const after = (slowRead: (attempt: Attempt) => Promise<unknown>) => (attempt: Attempt) =>
      Promise.all([
        slowRead(attempt).then(() => call.pay(attempt, 'slow')),
        call.sleep(1_000).then(() => (read(), call.pay(attempt, 'new'))),
      ]);
    await call.attempts(
      1,
      after(async () => {}),
    );
    return { ...call, after, slow: after(() => call.sleep(LONGER_THAN_WAIT_MS)) };
  }

  it('looks like a deploy that has renamed its step', async () => {
    const [slow, renamed] = [await payout(), await payout()];
    await slow.attempts(
      2,
      slow.after(() => slow.sleep(10 * LONGER_THAN_WAIT_MS)),
    );
    await renamed.attempts(2, (attempt) => renamed.sleep(1_000).then(() => renamed.pay(attempt, 'new')));
    const stopped = {
      runs: [['step slow'], ['step new'], ['step new']],
      effects: ['slow'],
      reasons: ['step-missed'],
    };
    expect([await slow.state(), await renamed.state()]).toEqual([stopped, stopped]);
  });

  it('finishes in the first rerun with a faster read, also after more than maxAttempts', async () => {
    const { attempts, slow, after, sleep, effects } = await payout();
    expect(new Set(await attempts(12, slow))).toEqual(new Set([UNFINISHED]));
    const faster = after(() => sleep(5_000));
    expect([await attempts(1, faster), effects()]).toEqual([['ok'], ['slow', 'new']]);
  });

  it('finishes with a longer leaseMs', async () => {
    const { attempts, slow, service, key, clock, effects } = await payout();
    await attempts(2, slow);
    const retry = service.runOnce(key, { fingerprint: 'first', leaseMs: 3 * LONGER_THAN_WAIT_MS }, slow);
    await Promise.all([retry, clock.advance(2 * LONGER_THAN_WAIT_MS)]);
    expect(effects()).toEqual(['slow', 'new']);
  });

  it('is never waited for if that read is a step', async () => {
    const { attempts, pay, sleep, effects } = observedCall();
    const read = failing();
    const told = await attempts(2, (attempt) =>
      Promise.all([
        attempt.step('read', {}, () => sleep(LONGER_THAN_WAIT_MS), RULES).then(() => pay(attempt, 'slow')),
        sleep(LONGER_THAN_WAIT_MS + 1_000).then(() => (read(), pay(attempt, 'new'))),
      ]),
    );
    expect([told, effects()]).toEqual([
      [UNFINISHED, 'ok'],
      ['slow', 'new'],
    ]);
  });
});

describe.each([
  ['throws', failing(Infinity)],
  ['returns', () => {}],
])(
  'recoveries in which allSettled() hides the failed read of a paid branch, and the method %s,',
  (_, onFailure) => {
    it.each([
      [1, [undefined], 0],
      [2, ['step-missed'], 1],
      [4, ['step-missed'], 1],
    ])('finish the call after %d of them', async (count, reasons, alarms) => {
      const { boot, clock, provider } = deployment();
      const stage = { a: () => {}, b: failing() };
      const { pay, calls } = await boot(
        billingWith(async ({ step }) => {
          const branch = async (card: 'a' | 'b') => (
            stage[card](),
            step(card, { card }, provider.charge, WITH_KEYS)
          );
          const [a, b] = await Promise.allSettled([branch('a'), branch('b')]);
          if (a.status === 'rejected') onFailure();
          if (b.status === 'rejected') throw b.reason;
        }),
      );
      logged.length = 0; // The first boot logs the warnings of earlier tests.
      await pay();
      stage.a = failing(count);
      const isRecovering = async () => (await calls.unfinished()).some((call) => call.recoveries < count);
      for (let tick = 0; tick < 400 && (await isRecovering()); tick += 1) await clock.advance(SWEEP_MS / 10);
      const listed = (await calls.unfinished()).map(({ reason }) => reason);
      expect([listed, provider.charges]).toEqual([reasons, [{ card: 'a' }]]);
      await clock.advance(20 * SWEEP_MS);
      expect([await calls.unfinished(), provider.charges]).toEqual([[], [{ card: 'a' }, { card: 'b' }]]);
      expect(codes().filter((code) => code === 'CALL_UNFINISHED')).toHaveLength(alarms);
    });
  },
);

it('a rerun that returns without its paid branch does not complete the call, and a later one does', async () => {
  const { attempts, pay, effects } = observedCall();
  const stage = { read: () => {}, end: failing() };
  const payout = async (attempt: Attempt) => {
    await Promise.allSettled([(async () => (stage.read(), pay(attempt, 'a')))(), pay(attempt, 'b')]);
    stage.end();
  };
  await attempts(1, payout);
  stage.read = failing(2);
  expect([await attempts(3, payout), effects()]).toEqual([
    [UNFINISHED, UNFINISHED, 'ok'],
    ['a', 'b'],
  ]);
});

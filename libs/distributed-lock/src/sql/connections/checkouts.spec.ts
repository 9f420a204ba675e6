import { countdown, nextSequenceNumber } from '../../core/index.js';
import { Checkouts } from './checkouts.js';
import type { OwnSession } from './connection.js';

const REFUSAL = Object.assign(new Error('shutting down'), { severity: 'FATAL' });
const silent = () => new Promise<OwnSession>(() => undefined);
const accepted = async () => ({ connection: {}, release: () => undefined }) as OwnSession;
const refusedSlowly = () => new Promise<OwnSession>((_, reject) => setTimeout(reject, 600, REFUSAL));

describe('after a refused login', () => {
  beforeEach(() => void jest.useFakeTimers());
  afterEach(() => void jest.useRealTimers());

  /** Issues a statement every 200 ms. Returns the outcome that each had 1.5 s later. */
  async function outcomesOf(statements: number, logIn: () => Promise<OwnSession>): Promise<string[]> {
    const checkouts = new Checkouts(logIn, { maxConnections: 10 });
    checkouts.noteIfRefusal(REFUSAL);
    const outcomes: Promise<string>[] = [];
    while (outcomes.length < statements) {
      const request = { issuedAt: nextSequenceNumber(), isRenewal: false, remainingMs: countdown(5_000) };
      const late = new Promise<string>((resolve) => setTimeout(resolve, 1_500, 'waiting'));
      outcomes.push(Promise.race([checkouts.acquire(request).then(() => 'served', String), late]));
      await jest.advanceTimersByTimeAsync(200);
    }
    await jest.advanceTimersByTimeAsync(5_000);
    return Promise.all(outcomes);
  }

  it.each([1, 4])('a login without a response stalls none of %i statements', async (count) => {
    const logIn = jest.fn(accepted).mockImplementationOnce(silent);
    expect(await outcomesOf(count, logIn)).toEqual(Array(count).fill('served'));
  });

  it('slow refusals fail the statements, although their logins overlap', async () => {
    expect(await outcomesOf(20, refusedSlowly)).toEqual(Array(20).fill('Error: shutting down'));
  });

  it('a silent server gets only one login more than there are statements', async () => {
    const logIn = jest.fn(silent);
    await outcomesOf(3, logIn);
    expect(logIn).toHaveBeenCalledTimes(4);
  });
});

import { NoTimeLeftError, retryTransient } from './transient.js';

describe('a statement that fails with a transient error', () => {
  const busy = Object.assign(new Error('database is locked'), { code: 'SQLITE_BUSY' });

  it('is retried until it succeeds', async () => {
    const responses = [busy, busy, 'done'];
    const attempt = async (): Promise<unknown> => {
      const response = responses.shift();
      if (response instanceof Error) throw response;
      return response;
    };
    expect(await retryTransient(10_000, attempt)).toBe('done');
  });

  it('fails with the error of the database, also if this process was too busy to retry in time', async () => {
    let attempts = 0;
    const attempt = async (): Promise<never> => {
      attempts += 1;
      setImmediate(() => blockFor(30));
      throw attempts === 1 ? busy : new Error('no time was left');
    };
    await expect(retryTransient(10, attempt)).rejects.toBe(busy);
    expect(attempts).toBe(1);
  });

  it('fails with the error of the database if the time runs out while a retry waits for its connection', async () => {
    const late = new NoTimeLeftError();
    const attempt = jest.fn().mockRejectedValueOnce(busy).mockRejectedValue(late);
    await expect(retryTransient(60_000, attempt)).rejects.toBe(busy);
    await expect(retryTransient(60_000, attempt)).rejects.toBe(late);
  });
});

function blockFor(ms: number): void {
  const untilMs = performance.now() + ms;
  while (performance.now() < untilMs);
}

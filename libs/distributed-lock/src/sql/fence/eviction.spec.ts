import { FencedOutError, LockEventHub } from '../../core/index.js';
import { sqlDatabase } from '../index.js';
import { evictHolder } from './eviction.js';
import { StaleSessions } from './stale-sessions.js';

describe('A forced release whose raise fails', () => {
  const LIMIT_MS = 1_000;
  const next = { key: 'a', template: 'a', store: 'default', qualifiedKey: 'a', token: 42 };
  const limits = { behindPooler: false, limitMs: undefined };
  const staleSessions = new StaleSessions(sqlDatabase('sqlite:unopened.db'), limits, new LockEventHub());
  const timeout = new Error('The statement has timed out.');

  beforeEach(() => jest.useFakeTimers());
  afterEach(() => jest.useRealTimers());

  function evict(error: Error, afterMs: number, read = () => Promise.resolve()) {
    const raise = () => (jest.advanceTimersByTime(afterMs), Promise.reject(error));
    return evictHolder({ staleSessions, next, limitMs: LIMIT_MS, raise, read });
  }

  it('is blocked if the raise has used up its time, and the row can be read', async () => {
    expect(await evict(timeout, LIMIT_MS)).toBe('blocked');
  });

  it('fails if the row cannot be read either', async () => {
    const outage = new Error('The database is down.');
    await expect(evict(timeout, LIMIT_MS, () => Promise.reject(outage))).rejects.toBe(outage);
  });

  it('fails with an error that comes too early for a timeout', async () => {
    const denied = new Error('Permission denied.');
    await expect(evict(denied, 10)).rejects.toBe(denied);
  });

  it('fails with the rejection of its token, however late that comes', async () => {
    const rejection = new FencedOutError('There is a newer owner.');
    await expect(evict(rejection, LIMIT_MS)).rejects.toBe(rejection);
  });
});

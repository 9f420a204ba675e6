import { ResponseTimeoutError } from './wait.js';

describe('the message of a timeout', () => {
  it('names the duration', () => {
    expect(new ResponseTimeoutError(249.6).message).toBe('no response within 250 ms');
  });

  it.each([-113, 0, 0.4])('names none if %d ms were left', (timeoutMs) => {
    expect(new ResponseTimeoutError(timeoutMs).message).toBe('no time was left to wait for a response');
  });
});

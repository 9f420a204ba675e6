import { runInNewContext } from 'node:vm';

import { isSessionError } from './errors.js';

describe('isSessionError', () => {
  it.each([
    ['read ECONNRESET', true],
    ['write EPIPE', true],
    ['card declined', false],
  ])('classifies "%s" from another VM context as %s', (message, expected) => {
    expect(isSessionError(runInNewContext('new Error(message)', { message }))).toBe(expected);
  });
});

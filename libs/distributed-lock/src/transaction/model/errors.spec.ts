import { runInNewContext } from 'node:vm';

import { isCommitRejection, isServerRejection, isSessionError } from './errors.js';

describe('isSessionError', () => {
  it.each([
    ['read ECONNRESET', true],
    ['write EPIPE', true],
    ['card declined', false],
  ])('classifies "%s" from another VM context as %s', (message, expected) => {
    expect(isSessionError(runInNewContext('new Error(message)', { message }))).toBe(expected);
  });
});

describe('a failed COMMIT', () => {
  const proofs = (error: unknown, code?: string) => [
    isServerRejection(error, code),
    isCommitRejection(error, code),
  ];

  describe.each([
    ['40001', 'proves a rollback', [true, true]],
    ['53100', 'is a rejection, but allows no compensation', [true, false]],
    ['57P01', 'proves nothing', [false, false]],
    ['EPIPE', 'proves nothing', [false, false]],
  ])('with the code %s %s', (code, _, expected) => {
    it('if the ORM has replaced that code, as Prisma does', () => {
      expect(proofs(Object.assign(new Error('failed'), { code: 'P0001' }), code)).toEqual(expected);
    });

    it("if the ORM has wrapped the driver's error, as Drizzle does", () => {
      expect(proofs(new Error('Failed query: commit', { cause: { code } }))).toEqual(expected);
    });
  });

  it('proves nothing if no cause has a code, even if the causes form a cycle', () => {
    const error = new Error('failed');
    error.cause = error;
    expect(proofs(error)).toEqual([false, false]);
  });
});

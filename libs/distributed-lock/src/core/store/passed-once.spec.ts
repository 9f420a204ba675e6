import { type PassFlag, verdictOf } from './passed-once.js';

function newMarker(): PassFlag {
  let isWritten = false;
  return { exists: async () => isWritten, write: async () => (isWritten = true) };
}

const fail = (): Promise<never> => Promise.reject(new Error('the disk is full'));

describe('verdictOf()', () => {
  it('rejects a check that has never passed, however often it fails', async () => {
    const marker = newMarker();
    expect([await verdictOf(false, marker), await verdictOf(false, marker)]).toEqual(['reject', 'reject']);
  });

  it('only warns once the check has passed', async () => {
    const marker = newMarker();
    expect([await verdictOf(true, marker), await verdictOf(false, marker)]).toEqual(['pass', 'warn']);
  });

  it('passes although the marker cannot be written', async () => {
    expect(await verdictOf(true, { ...newMarker(), write: fail })).toBe('pass');
  });

  it('only warns if the marker cannot be read', async () => {
    expect(await verdictOf(false, { ...newMarker(), exists: fail })).toBe('warn');
  });
});

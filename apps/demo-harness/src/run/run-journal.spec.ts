import { RunJournal } from './run-journal.js';

describe('the journal of a run', () => {
  it('counts an invoice as taken over when a second worker got its lock before it was settled', () => {
    const journal = new RunJournal();
    journal.acquired('a', 'w1', 1);
    journal.acquired('a', 'w2', 2);
    journal.settled('a', 2);
    expect(journal.takeOvers).toBe(1);
  });

  it('does not count a message that came twice, in whatever order the workers report', () => {
    const journal = new RunJournal();
    journal.acquired('a', 'w2', 2);
    journal.acquired('a', 'w1', 1);
    journal.settled('a', 1);
    journal.settled('a', 2);
    expect(journal.takeOvers).toBe(0);
  });

  it('does not count a worker that tries again', () => {
    const journal = new RunJournal();
    journal.acquired('a', 'w1', 1);
    journal.acquired('a', 'w1', 2);
    journal.settled('a', 2);
    expect(journal.takeOvers).toBe(0);
  });

  it('counts a take-over under a lock that let the former owner finish as well', () => {
    const journal = new RunJournal();
    journal.acquired('a', 'w1', 1);
    journal.acquired('a', 'w2', 2);
    journal.settled('a', 2);
    journal.settled('a', 1);
    expect(journal.takeOvers).toBe(1);
    expect(journal.settledInvoices).toBe(1);
  });

  it('does not take a worker that only got a replay for the one that has settled the invoice', () => {
    const journal = new RunJournal();
    journal.acquired('a', 'w1', 1);
    journal.acquired('a', 'w2', 2);
    journal.settled('a', null);
    expect([journal.takeOvers, journal.settledInvoices]).toEqual([1, 1]);
    journal.settled('a', 2);
    expect([journal.takeOvers, journal.settledInvoices]).toEqual([1, 1]);
  });

  it('counts each further attempt once, also when it was claimed twice before it could begin', () => {
    const journal = new RunJournal();
    for (const attempt of [1, 2, 2, 3]) journal.attempted('a', attempt);
    journal.attempted('b', 2);
    expect(journal.furtherAttempts).toBe(3);
  });

  it('counts rejections by the check that made them', () => {
    const journal = new RunJournal();
    journal.rejected('lease-check');
    journal.rejected('lease-check');
    journal.rejected('database-guard');
    expect(journal.rejections('lease-check')).toBe(2);
    expect(journal.rejections('database-guard')).toBe(1);
    expect(journal.rejections('gateway-token')).toBe(0);
  });
});

it('The journal keeps the counts of a closed invoice, and drops its history', () => {
  const journal = new RunJournal();
  journal.acquired('a', 'w1', 1);
  journal.acquired('a', 'w2', 2);
  journal.attempted('a', 2);
  journal.settled('a', 2);
  journal.close('a');
  journal.close('a');
  expect(journal).toMatchObject({ takeOvers: 1, furtherAttempts: 1, settledInvoices: 1 });
  expect(journal.lastOwnerOf('a')).toBeUndefined();
});

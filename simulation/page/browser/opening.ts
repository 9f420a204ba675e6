import type { Step, Tape } from '../../world/tape.js';
import { DEFAULTS, type Minute } from './minute.js';
import { euros, newestLock, who } from './words.js';

/** One sentence of the opening story, and the time that passes under it. */
export interface Beat {
  readonly minute: Minute;
  readonly tape: Tape;
  readonly fromMs: number;
  readonly toMs: number;
  readonly seconds: number;
  readonly text: string;
}

type Line = readonly [fromMs: number, seconds: number, text: string];
type Find = (what: Step['what'], worker: number, nth?: number) => Step;

/** Nothing happens by chance here. */
const PLAN: Minute = {
  ...DEFAULTS,
  seed: 1,
  freezeMs: 0,
  lostPercent: 0,
  bookings: [
    { atMs: 250, worker: 1, amount: 40 },
    { atMs: 1_350, worker: 2, amount: 80 },
    { atMs: 2_500, worker: 0, amount: 40 },
    { atMs: 4_300, worker: 1, amount: 80 },
  ],
  acts: [
    { atMs: 2_900, machine: 0, what: 'stop' },
    { atMs: 5_800, machine: 0, what: 'wake' },
  ],
};

/**
 * The same seconds twice: first money is lost, then the database rejects the stale write. At last, a worker dies with a longer ttl. The texts
 * take their numbers from what happens.
 */
export function opening(record: (minute: Minute) => Tape): readonly Beat[] {
  return [
    ...narrate(record, {}, (find) => {
      const [mine, theirs, late] = [find('reads', 0), find('writes', 1, 1), find('writes', 0)];
      return [
        [0, 5, 'Three workers book payments into one account. A lock lets in one at a time.'],
        [
          mine.atMs + 60,
          5,
          `${who(0)} has the lock, and reads ${euros(mine.balance ?? 0)}. In case it dies, the lock expires after two seconds.`,
        ],
        [find('freezes', 0).atMs + 30, 4.4, `But ${who(0)} does not die. It freezes, as busy machines do.`],
        [
          find('gets the lock', 1, 1).atMs + 30,
          4.4,
          `The lock has expired, so ${who(1)} gets it, and books ${euros(theirs.amount ?? 0)}. All is well.`,
        ],
        [find('wakes up', 0).atMs - 40, 3.4, `${who(0)} wakes up. For ${who(0)}, no time has passed.`],
        [
          late.atMs + 5,
          5.6,
          `It writes what it had in mind: ${(late.balance ?? 0) - (late.amount ?? 0)} + ${late.amount}. <b class="bad">The ${euros(late.lost ?? 0)} is gone.</b> No error, no warning.`,
        ],
        [late.atMs + 250, 0, ''],
      ];
    }),
    ...narrate(record, { lock: 'fenced' }, (find, tape) => {
      const rejected = find('is refused', 0);
      const newest = newestLock(tape, rejected.atMs);
      return [
        [
          find('freezes', 0).atMs - 150,
          4.6,
          `The same seconds, with a fence. Now each lock has a fencing token: ${who(0)} has ${rejected.no}.`,
        ],
        [
          find('reads', 1, 1).atMs + 60,
          4.6,
          `${who(1)} gets token ${newest}. From now on, the database rejects token ${rejected.no}.`,
        ],
        [
          rejected.atMs - 60,
          4,
          `${who(0)} wakes up and writes, with token ${rejected.no}. <b class="good">Rejected.</b>`,
        ],
        [
          rejected.atMs + 60,
          5,
          `It starts again, from the true balance. <b class="good">Nothing is lost.</b>`,
        ],
        [find('writes', 0).atMs + 300, 0, ''],
      ];
    }),
    ...narrate(record, { ttlMs: 6_000, acts: [{ atMs: 2_900, machine: 0, what: 'kill' }] }, (find) => {
      const { atMs } = find('dies', 0);
      return [
        [atMs - 200, 6, 'Take a longer TTL? Then every caller waits longer for each dead worker.'],
        [atMs + 4_500, 4, 'And some freeze is longer still. Then money is lost again.'],
        [atMs + 5_800, 0, ''],
      ];
    }),
  ];
}

/** The last line only says where the part ends. */
function narrate(
  record: (minute: Minute) => Tape,
  change: Partial<Minute>,
  linesOf: (find: Find, tape: Tape) => readonly Line[],
): Beat[] {
  const minute = { ...PLAN, ...change };
  const tape = record(minute);
  const find: Find = (what, worker, nth = 0) => {
    const step = tape.steps.filter((one) => one.what === what && one.worker === worker)[nth];
    if (!step) throw new Error(`The opening story has lost this: worker ${worker + 1} ${what}`);
    return step;
  };
  const lines = linesOf(find, tape);
  return lines.slice(0, -1).map(([fromMs, seconds, text], i) => ({
    minute,
    tape,
    fromMs,
    toMs: lines[i + 1]?.[0] ?? fromMs,
    seconds,
    text,
  }));
}

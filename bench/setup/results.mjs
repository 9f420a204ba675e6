// What a measurement returns to `run.mjs`, and the limits that its figures are compared with.
import { PEERS } from './libraries.mjs';

/**
 * @typedef {object} Result One table. It has either `head` and `rows`, or `unit`, `best` and `figures`.
 * @property {string} title
 * @property {string[]} [head]
 * @property {(string | number | import('./rounds.mjs').Figure)[][]} [rows]
 * @property {string} [unit]
 * @property {'highest' | 'lowest'} [best]
 * @property {Record<string, number>} [figures] by contender
 * @property {Aim[]} [aims]
 * @property {Partial<Record<keyof typeof HEADLINES, import('./rounds.mjs').Figure>>} [headlines]
 * @property {{ title: string, bars: [label: string, ratio: import('./rounds.mjs').Figure][] }[]} [chart]
 */
/** @typedef {{ figure: number, unit: string, aim: string, met: boolean, isCount?: boolean }} Aim Only a missed count fails a run. */

/** The rows of the summary. `least` and `most` are limits for Node.js 24. */
export const HEADLINES = {
  'payments-redis': { label: 'Payments/s, locks on Redis, × hand-made', least: 0.75 },
  'payments-sql': { label: 'Payments/s, PostgreSQL alone, × hand-made', least: 0.7 },
  'payments-latency': { label: 'Payments/s, locks on Redis, 1 ms latency, × hand-made', least: 1 },
  'payments-update': { label: 'Payments/s, locks on Redis, × hand-made with `update()`' },
  statements: { label: 'SQL statements per payment, locks on Redis', most: 3, isCount: true },
  promises: { label: 'Promises per payment, locks on Redis, × hand-made', most: 1.2, isCount: true },
  'unfenced-save': { label: 'CPU of an unfenced read and save, × no library', most: 1.25 },
  'fenced-read': { label: 'CPU of a fenced read outside a lock, × no library', most: 1.5 },
  'bare-locks': { label: '`withLock()` calls/s, × redis-semaphore', least: 1 },
  'hand-off': { label: 'Redis commands per hand-off, at most', most: 5, isCount: true },
};

/** @param {number} least @param {number} figure @param {string} unit @returns {Aim} */
export function atLeast(least, figure, unit) {
  return { figure, unit, aim: `at least ${least}`, met: figure >= least };
}

/** @param {number} most @param {number} figure @param {string} unit @returns {Aim} */
export function atMost(most, figure, unit) {
  return { figure, unit, aim: `at most ${most}`, met: figure <= most };
}

/** @param {Result} result @returns {Aim[]} its own aims, and those of its headlines */
export function aimsOf({ aims = [], headlines = {} }) {
  const ofHeadlines = Object.entries(headlines).flatMap(([id, { figure }]) => {
    const { label, least, most, isCount } = HEADLINES[id];
    if (least) return atLeast(least, figure, label);
    return most ? { ...atMost(most, figure, label), isCount } : [];
  });
  return [...aims, ...ofHeadlines];
}

/** @param {Record<string, number>} figures @param {Result['best']} best @returns {[name: string, figure: number][]} */
export function bestFirst(figures, best) {
  const rising = Object.entries(figures).sort(([, a], [, b]) => a - b);
  return best === 'lowest' ? rising : rising.reverse();
}

export const bestPeer = (figures, best) => bestFirst(figures, best).find(([name]) => PEERS.includes(name));

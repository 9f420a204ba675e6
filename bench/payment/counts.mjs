// Counts what one payment makes Node do, for `application.mjs`. The hooks slow the process down, so this runs after all timed rounds.
import { promiseHooks } from 'node:v8';

import pg from 'pg';

import { median } from '../setup/rounds.mjs';

/** A renewal or a report adds to a few of them, which the median ignores. */
const PAYMENTS = 21;

/** @param {() => Promise<unknown>} pay @returns {Promise<{ promises: number, statements: number }>} only statements to PostgreSQL count */
export async function countsOf(pay) {
  const { query } = pg.Client.prototype;
  const samples = [];
  let counts = { promises: 0, statements: 0 };
  pg.Client.prototype.query = function (...args) {
    counts.statements += 1;
    return query.apply(this, args);
  };
  const stopCounting = promiseHooks.onInit(() => (counts.promises += 1));
  while (samples.length < PAYMENTS) {
    counts = { promises: 0, statements: 0 };
    await pay();
    samples.push({ ...counts });
  }
  stopCounting();
  pg.Client.prototype.query = query;
  return {
    promises: median(samples.map(({ promises }) => promises)),
    statements: median(samples.map(({ statements }) => statements)),
  };
}

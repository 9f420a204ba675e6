// Loads the build of the library that a process measures: the one in the folder BENCH_LIBRARY, or else the checkout.
import { createRequire } from 'node:module';
import { join } from 'node:path';

import { README_OPTIONS } from './readme-options.mjs';

/** A package can load itself by its name. */
export const load = createRequire(
  join(process.env.BENCH_LIBRARY ?? join(import.meta.dirname, '../..'), 'package.json'),
);

/** The README of an earlier release has the newest `strict` of its time. */
export const OPTIONS = {
  ...README_OPTIONS,
  ...(process.env.BENCH_LIBRARY && strictOf(load('./package.json').version)),
};

/** @param {string} version @returns {{ strict?: string }} */
function strictOf(version) {
  if (version.startsWith('0.')) return { strict: '0.8' };
  return /^1\.[0-6]\./.test(version) ? { strict: '1.0' } : {};
}

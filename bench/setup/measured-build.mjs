// Loads the build of the library that a process measures: the one in the folder BENCH_LIBRARY, or else the checkout.
import { createRequire } from 'node:module';
import { join } from 'node:path';

/** A package can load itself by its name. */
export const load = createRequire(
  join(process.env.BENCH_LIBRARY ?? join(import.meta.dirname, '../..'), 'package.json'),
);

/** The options in the README of that build, besides the store and the namespace. */
export const OPTIONS = readmeOptionsOf(load('./package.json').version);

/** @param {string} version @returns {{ strict?: string, finishOnShutdown?: true }} */
function readmeOptionsOf(version) {
  if (!/^[01]\./.test(version)) return {};
  if (version.startsWith('0.')) return { strict: '0.8', finishOnShutdown: true };
  return { strict: version.startsWith('1.7.') ? '1.7' : '1.0', finishOnShutdown: true };
}

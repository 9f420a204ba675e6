// Provides another version of Node, from conda-forge. `.ci/run` uses the same folders.
import { execFileSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';

import { VERSIONS } from '../../scripts/versions.mjs';

/** @param {number} major @returns {string} the path of the program */
export function installNode(major) {
  const version = VERSIONS[`NODE_${major}`];
  const prefix = join(import.meta.dirname, `../../.cache/nodejs-${version}`);
  const node = join(prefix, 'bin/node');
  const args = ['create', '--quiet', '--yes', '--prefix', prefix, '-c', 'conda-forge', `nodejs=${version}`];
  if (!existsSync(node)) execFileSync('micromamba', args, { stdio: 'inherit' });
  return node;
}

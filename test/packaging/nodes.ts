import { existsSync } from 'node:fs';
import { join } from 'node:path';

import { VERSIONS } from '../../scripts/versions.mjs';
import { run } from './packed-library.js';

/** The path of the pinned release of this Node. It is installed from conda-forge into `folder`, unless it is running. */
export function nodeIn(folder: string, major: number): string {
  const version = VERSIONS[`NODE_${major}`];
  if (version === process.versions.node) return process.execPath;
  const prefix = join(folder, `node-${major}`);
  if (!existsSync(prefix))
    run(
      'micromamba',
      ['create', '--yes', '--prefix', prefix, '-c', 'conda-forge', `nodejs=${version}`],
      folder,
    );
  return join(prefix, 'bin/node');
}
